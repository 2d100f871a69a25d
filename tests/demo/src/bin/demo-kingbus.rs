//! The `kingbus` binary of the demo.

fn main() -> std::process::ExitCode {
    kingbus_cli::main()
}
