//! `mooseng manual`: writes the man pages and the completions of all four programs, for packages.

use clap::{Command, CommandFactory};
use clap_complete::Shell;
use mooseng_process::fail::Fail;
use std::path::Path;

pub(super) fn write(dir: &Path) -> Result<(), Fail> {
    let programs: [Command; 4] = [
        super::command(),
        crate::master::Cli::command(),
        crate::chunkserver::Cli::command(),
        mooseng_mount::Cli::command(),
    ];
    let pages = dir.join("man");
    let completions = dir.join("completions");
    let write = |mut program: Command| {
        [&pages, &completions].into_iter().try_for_each(std::fs::create_dir_all)?;
        let name = program.get_name().to_owned();
        clap_mangen::generate_to(program.clone(), &pages)?;
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            clap_complete::generate_to(shell, &mut program, &name, &completions)?;
        }
        std::io::Result::Ok(())
    };
    programs.into_iter().try_for_each(write).map_err(|e| Fail::at(dir, e))
}
