//! `mooseng-master --export`.

use crate::nodes::{self, MasterPlan};
use mooseng_core::ids::LogIndex;
use mooseng_core::seam::real::RealDisk;
use mooseng_process::fail::Fail;
use mooseng_process::say;
use std::path::Path;

/// Writes the state of the stopped master to `file`, as a backup.
pub(super) async fn run(plan: &MasterPlan, file: &Path, before: Option<u64>) -> Result<(), Fail> {
    let name = file.file_name().and_then(|name| name.to_str()).filter(|_| !file.is_dir());
    let name = name.ok_or_else(|| Fail::usage("--export requires a file name in valid UTF-8"))?;
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    let target =
        RealDisk::open(dir.unwrap_or(Path::new("."))).map_err(|error| Fail::at(file, error))?;

    let disk = nodes::open(&plan.dir)?;
    let saved = mooseng_master::export(&plan.config, &disk, before.map(LogIndex), target, name);
    let saved = saved.await.map_err(Fail::new)?;

    if let Some(failure) = saved.failure {
        say!("{failure}");
    }
    say!(
        "{}: exported the metadata up to log entry {}; the file contains the cluster's secret keys",
        file.display(),
        saved.index.get()
    );
    Ok(())
}
