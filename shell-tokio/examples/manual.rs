//! Generates the man pages and the bash, zsh and fish completions in their standard locations under
//! a directory such as `/usr/share`.

use std::path::PathBuf;
use std::{env, fs, io};

use clap_complete::Shell;
use kingbus_cli::help;

fn main() -> io::Result<()> {
    let share = env::args_os().nth(1).map(PathBuf::from);
    let share = share.ok_or_else(|| io::Error::other("usage: manual DIRECTORY"))?;
    let directory = |name| {
        let directory = share.join(name);
        fs::create_dir_all(&directory).map(|()| directory)
    };
    clap_mangen::generate_to(help::command(), directory("man/man1")?)?;
    for (shell, place, file) in [
        (Shell::Bash, "bash-completion/completions", "kingbus.bash"),
        (Shell::Zsh, "zsh/vendor-completions", "_kingbus"),
        (Shell::Fish, "fish/vendor_completions.d", "kingbus.fish"),
    ] {
        fs::write(directory(place)?.join(file), help::completions(shell))?;
    }
    Ok(())
}
