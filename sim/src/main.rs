//! `mooseng-sim`: runs, repeats, sweeps, reduces and draws simulated runs.

mod cli;

use clap::Parser;
use std::panic;

fn main() {
    mooseng_sim::init();
    exit_when_stdout_is_closed();
    match cli::Args::parse().run() {
        Ok(code) => std::process::exit(code),
        Err(error) => {
            eprintln!("mooseng-sim: {error}");
            std::process::exit(2);
        }
    }
}

/// From now on the program exits without an error if the reader of its output closes the pipe, as
/// `| head` does. Otherwise `println!` would panic then. Runs print from inside the simulated
/// world, where a panic counts as a crash of the code under test.
fn exit_when_stdout_is_closed() {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        match info.payload_as_str().and_then(|it| it.strip_prefix("failed printing to stdout: ")) {
            Some(why) if why.starts_with("Broken pipe") => std::process::exit(0),
            Some(why) => {
                eprintln!("mooseng-sim: cannot write the output: {why}");
                std::process::exit(2);
            }
            None => default_hook(info),
        }
    }));
}
