//! The entry point of the `kingbus` binary.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

/// The C library's allocator returns little of the memory used by chunks once small allocations
/// fragment it. After ten minutes of full load, that was a third of a node's memory.
#[global_allocator]
static MEMORY: Jemalloc = Jemalloc;

const _: () = assert!(
    !kingbus_platform::os::IS_SIMULATED,
    "kingbus cannot be built with the simulator's operating system. Leave out --all-features"
);

fn main() -> ExitCode {
    kingbus_cli::main()
}
