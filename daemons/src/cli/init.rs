//! `mooseng init`.

use super::Common;
use clap::Args;
use mooseng_admin::classes;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::Uuid;
use mooseng_core::seam;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct InitArgs {
    /// Data directory, which must be empty; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// ID of the new cluster, as 32 hexadecimal digits [default: random]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Layout for files without a storage class: 1+1 is 2 replicas, 4+2 is 4 data and 2 parity
    /// shards
    #[arg(long, value_name = "K+M", default_value = "1+1")]
    layout: String,
    /// Create a cluster without TLS or authentication, for compatibility with version 0.1.0
    #[arg(long)]
    without_identity: bool,
}

#[derive(serde::Serialize)]
struct NewCluster {
    cluster: String,
    data: String,
    credential: Option<String>,
}

pub(super) fn run(common: &Common, args: &InitArgs) -> Result<(), Fail> {
    let config = common.load()?;
    let Some(dir) = args.data.clone().or(config.node.data_dir.clone()) else {
        return Err(Fail::usage("no data directory: use --data DIR, or set data_dir in [node]"));
    };
    let wanted = match &args.cluster {
        Some(text) => Some(Uuid::parse(text).ok_or_else(|| {
            Fail::usage(format!("--cluster: `{text}` is not 32 hexadecimal digits"))
        })?),
        None => config.cluster_id()?,
    };
    let cluster = wanted.unwrap_or_else(seam::rng::random_uuid);
    let layout = classes::parse_layout(&args.layout)?;
    let layout = Layout::new(layout.data, layout.parity).map_err(Fail::usage)?;
    let limits = config.limits.limits()?;
    let credential =
        crate::nodes::format_master(&dir, cluster, layout, &limits, !args.without_identity)?;
    if common.json {
        let data = dir.display().to_string();
        out::json(&NewCluster { cluster: cluster.to_string(), data, credential });
    } else {
        say!("cluster {cluster}");
        say!("start the first master: mooseng-master --data {}", dir.display());
        say!("  or with the package: systemctl enable --now mooseng-master");
        if !args.without_identity {
            say!("then use these to print the command to run on each new machine:");
            say!("  mooseng token master");
            say!("  mooseng token chunkserver");
            say!("  mooseng export create all --volume / --root");
        }
        credential.inspect(|path| say!("the administrator credential is {path}"));
    }
    Ok(())
}
