//! The subcommand that runs random programs of system calls on the model of the Linux kernel.

use mooseng_proptests::conformance::{PROGRAMS, expected_hash};
use mooseng_sim::scenarios::conformance::run_programs;
use mooseng_sim_harness::files;
use std::path::PathBuf;

/// Which programs run, and what becomes of their traces.
#[derive(clap::Args)]
pub struct ConformanceArgs {
    /// Run only the program with this number, and print its trace.
    #[arg(long)]
    program: Option<u64>,
    /// Write the hash of each trace to this file, for instance
    /// proptests/src/conformance/hashes.txt.
    #[arg(long, conflicts_with = "program")]
    write: Option<PathBuf>,
}

/// Without arguments, compares the traces of all programs with the hashes in the repository.
pub fn run(args: &ConformanceArgs) -> Result<i32, String> {
    if let Some(number) = args.program {
        let ended = run_programs(number..number.saturating_add(1));
        ended.iter().for_each(|(_, program)| print!("{}", program.trace()));
        return Ok(0);
    }
    let ended = run_programs(1..PROGRAMS + 1);
    if let Some(path) = &args.write {
        let lines: Vec<String> =
            ended.iter().map(|(_, program)| format!("{:016x}\n", program.hash())).collect();
        files::write(path, &lines.concat())?;
    }
    let differing =
        ended.iter().filter(|(number, program)| expected_hash(*number) != Some(program.hash()));
    let differing: Vec<u64> = differing.map(|(number, _)| *number).collect();
    println!("{} of {} programs have another trace than before", differing.len(), ended.len());
    if !differing.is_empty() {
        println!("their numbers: {differing:?}");
    }
    Ok(if differing.is_empty() || args.write.is_some() { 0 } else { 12 })
}
