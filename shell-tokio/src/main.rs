//! The entry point of the `kingbus` binary.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

/// The C library's allocator returns little of the memory used by chunks once small allocations
/// fragment it. After ten minutes of full load, that was a third of a node's memory.
#[global_allocator]
static MEMORY: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    match kingbus_cli::Cli::from_command_line().run() {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            // The log may not be set up yet, and this message is for the user who ran the command.
            use std::io::Write as _;
            let _ = writeln!(std::io::stderr(), "kingbus: {error:#}");
            ExitCode::FAILURE
        }
    }
}
