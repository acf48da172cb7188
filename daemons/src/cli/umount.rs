//! `mooseng umount`.

use super::{Common, out};
use crate::fail::Fail;
use crate::mount::unmounting::{Manner, unmount};
use clap::Args;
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
