//! `mooseng umount`.

use super::Common;
use clap::Args;
use mooseng_mount::unmounting::{Manner, unmount};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct UmountArgs {
    /// The mount point
    dir: PathBuf,
    #[command(flatten)]
    manner: Manner,
}

#[derive(serde::Serialize)]
struct Unmounted {
    unmounted: String,
}

pub(super) fn run(common: &Common, args: &UmountArgs) -> Result<(), Fail> {
    let dir = unmount(&args.dir, args.manner)?;
    if common.json {
        out::json(&Unmounted { unmounted: dir.display().to_string() });
    }
    Ok(())
}
