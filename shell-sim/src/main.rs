//! `kingbus-sim`: runs fault schedules from the command line.

fn main() -> std::process::ExitCode {
    kingbus_sim::runner::cli::main()
}
