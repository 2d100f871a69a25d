//! Generates the man pages and the bash, zsh and fish completions in their standard locations under
//! a directory such as `/usr/share`. Kept out of the `kingbus` binary, which does not need them at
//! run time.

use std::path::PathBuf;
use std::{env, fs, io};

use clap::CommandFactory as _;
use clap_complete::{Shell, generate_to};
use kingbus::cli::Cli;

fn main() -> io::Result<()> {
    let share = env::args_os().nth(1).map(PathBuf::from);
    let share = share.ok_or_else(|| io::Error::other("usage: manual FOLDER"))?;
    let directory = |name| {
        let directory = share.join(name);
        fs::create_dir_all(&directory).map(|()| directory)
    };
    clap_mangen::generate_to(Cli::command(), directory("man/man1")?)?;
    for (shell, place) in [
        (Shell::Bash, "bash-completion/completions"),
        (Shell::Zsh, "zsh/vendor-completions"),
        (Shell::Fish, "fish/vendor_completions.d"),
    ] {
        generate_to(shell, &mut Cli::command(), "kingbus", directory(place)?)?;
    }
    Ok(())
}
