//! `mooseng ca`, `mooseng token`, `mooseng invite` and `mooseng admit`.

use super::{Common, export};
use crate::setup;
use clap::{Args, Subcommand, ValueEnum};
use mooseng_admin::names::Role;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{InviteRequest, NodeRole};
use mooseng_process::fail::Fail;
use mooseng_process::{credentials, out, units};
use std::path::PathBuf;

/// Shows what a command will do, and fails unless the user agrees.
fn confirm(common: &Common, what: &str, list: &[String]) -> Result<(), Fail> {
    eprintln!("{what}");
    list.iter().for_each(|line| eprintln!("  {line}"));
    if common.yes {
        return Ok(());
    }
    eprintln!("continue? [y/N]");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Fail::new("nothing was changed: answer y, or use --yes in a script"))
}

#[derive(Subcommand)]
pub(super) enum CaCommand {
    /// Create a CA for a cluster that was set up with version 0.1.0
    ///
    /// The cluster stays online, and its existing processes are issued credentials.
    Create,
    /// Start rejecting processes that have no credential
    Enforce,
    /// Rotate the CA and revoke all join tokens, without restarts
    ///
    /// Generates a new root certificate and new ticket keys. Every process gets a new certificate
    /// while it is running.
    Rotate,
    /// List the identity keys that the cluster has admitted
    List,
    /// Create a read-only credential for monitoring or the dashboard
    ///
    /// The credential can read the cluster's state, for example for `mooseng ui`. It cannot change
    /// anything or mount the filesystem.
    Reader {
        /// Name to show for its identity key in `ca list`
        name: String,
        /// Output file for the credential [default: NAME.credential]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Create an administrator credential
    ///
    /// The credential has full access. Use it, for example, for a backup job on another machine.
    Administrator {
        /// Output file for the credential
        #[arg(long, value_name = "FILE", default_value = "administrator.credential")]
        out: PathBuf,
    },
    /// Revoke an identity key
    ///
    /// You cannot revoke the key of a master that is a member of the cluster, or the key that was
    /// created together with an export.
    Revoke {
        /// Identity key, as shown by `ca list`
        key: String,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Joiner {
    Master,
    Chunkserver,
}

#[derive(Args)]
pub(super) struct TokenArgs {
    /// Role that the join token is for; the token can be used any number of times
    role: Joiner,
    /// Revoke all earlier join tokens for this role, including those from `mooseng invite`
    #[arg(long)]
    rotate: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Invited {
    Master,
    Chunkserver,
    Mount,
}

#[derive(Args)]
pub(super) struct InviteArgs {
    /// Role of the new machine; a master's join token is single-use, the others work for any number
    /// of machines
    role: Invited,
    /// Export that the new client will mount [default: all]
    #[arg(long, value_name = "NAME")]
    export: Option<String>,
    /// How long the join token is valid, such as 30min or 7d; at most one year [default: 24h]
    #[arg(long, value_name = "TIME")]
    valid: Option<String>,
    /// Revoke all join tokens that `invite` previously issued for this role
    #[arg(long)]
    rotate: bool,
}

#[derive(Args)]
pub(super) struct AdmitArgs {
    /// Code printed by the waiting process
    code: String,
    /// Give a client the permissions of this export [default: the whole filesystem, with root
    /// access]
    #[arg(long, value_name = "EXPORT")]
    like: Option<String>,
}

pub(super) async fn run(common: &Common, command: CaCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    let (done, text) = match command {
        CaCommand::Create => return create(common).await,
        CaCommand::List => return list(common).await,
        CaCommand::Reader { name, out } => {
            let file =
                out.unwrap_or_else(|| format!("{}.credential", name.replace('/', "_")).into());
            let place = export::new_file(&file)?;
            let made = masters.add_reader(&name, &place).await?;
            common.print(
                &made,
                &format!(
                    "created read-only credential {place}; use it as:  mooseng --credential \
                     {place} health"
                ),
            );
            return Ok(());
        }
        CaCommand::Administrator { out } => {
            let place = export::new_file(&out)?;
            let made = masters.add_administrator(&place).await?;
            let line = format!(
                "created administrator credential {place}; use it as:  mooseng --credential \
                     {place} status"
            );
            common.print(&made, &line);
            return Ok(());
        }
        CaCommand::Enforce => {
            let status = common.connect()?.status().await?;
            if status.has_identity {
                let count = status.in_clear.len();
                confirm(
                    common,
                    &format!("{count} processes have no credential and will be rejected"),
                    &status.in_clear,
                )?;
            }
            (masters.enforce().await?, "the cluster now rejects processes without a credential")
        }
        CaCommand::Rotate => {
            (masters.rotate().await?, "rotated the root certificate and revoked all join tokens")
        }
        CaCommand::Revoke { key } => (masters.revoke(&key).await?, "revoked the identity key"),
    };
    masters.update_credential().await;
    common.print(&done, text);
    Ok(())
}

async fn create(common: &Common) -> Result<(), Fail> {
    let status = common.connect()?.status().await?;
    if status.has_identity {
        return Err(Fail::new(
            "the cluster already has a CA: use `mooseng ca rotate` to replace it",
        ));
    }
    credentials::shelf()?;
    confirm(
        common,
        "these processes will be issued credentials with their current permissions",
        &status.in_clear,
    )?;
    let new = common.connect()?.create_identity().await?;
    let path = &new.credential;
    let text = format!(
        "the administrator credential is {path}\nwhen `mooseng status` lists no more unencrypted \
         processes, run `mooseng ca enforce`"
    );
    common.print(&new, &text);
    Ok(())
}

async fn list(common: &Common) -> Result<(), Fail> {
    let masters = common.connect()?;
    let keys = masters.list_keys().await?;
    if common.json {
        out::json(&keys);
        return Ok(());
    }

    let status = masters.status().await?;
    let rows = keys.into_iter().map(|key| {
        let role = [Role::Master, Role::Chunkserver].into_iter().find(|it| it.noun() == key.role);
        let host = role.and_then(|role| status.node(role, role.parse_id(&key.name)?).host);
        vec![key.key, key.role.to_owned(), key.name, key.from, host.unwrap_or_default()]
    });
    out::table(&["KEY", "ROLE", "NAME", "ADMITTED FROM", "HOST"], rows);
    Ok(())
}

pub(super) async fn token(common: &Common, args: TokenArgs) -> Result<(), Fail> {
    let (role, then) = match args.role {
        Joiner::Master => (NodeRole::Master, "\nthen make it a voter:  mooseng master add ADDRESS"),
        Joiner::Chunkserver => (NodeRole::Chunkserver, ""),
    };
    let token = common.connect()?.token(role, args.rotate).await?;
    // Standard output has only the word, for `--join $(mooseng token ...)`.
    common.print(&token, &token.token);
    if !common.json {
        eprintln!("on the new machine:   {}{then}", token.command);
    }
    Ok(())
}

pub(super) async fn invite(common: &Common, args: InviteArgs) -> Result<(), Fail> {
    let usual = setup::usual_invitation(match args.role {
        Invited::Master => NodeRole::Master,
        Invited::Chunkserver => NodeRole::Chunkserver,
        Invited::Mount => NodeRole::Client,
    });
    let valid_ms = args.valid.map_or(Ok(usual.valid_ms), |typed| {
        let wrong = || {
            Fail::usage(format!(
                "--valid {typed} is not a valid duration: use a value such as 30min or 7d"
            ))
        };
        units::time_ms(&typed).ok_or_else(wrong)
    })?;
    let export = args.export.unwrap_or(usual.export);
    let request = InviteRequest { export, valid_ms, rotate: args.rotate, role: usual.role };
    let invitation = common.connect()?.invite(request).await?;
    if !common.json {
        eprintln!(
            "Run this as root on the new machine within {}:",
            mooseng_master::admin::span(valid_ms)
        );
    }
    common.print(&invitation, &invitation.command);
    Ok(())
}

pub(super) async fn admit(common: &Common, args: AdmitArgs) -> Result<(), Fail> {
    let malformed = || {
        Fail::usage(format!(
            "`{}` is not a valid code: copy the 32 digits printed by the waiting process",
            args.code
        ))
    };
    let code = Uuid::parse(args.code.trim()).ok_or_else(malformed)?;
    let masters = common.connect()?;
    let waiting = masters.find_waiting(code, args.like).await?;
    let rights = match (waiting.role, &waiting.export) {
        (_, Some(export)) => export::describe(export),
        (NodeRole::Master, _) => "receives all metadata and the CA's private key".to_owned(),
        (NodeRole::Chunkserver, _) => "stores data from all volumes".to_owned(),
        _ => "may read and change everything".to_owned(),
    };
    let lines = [
        format!("role     {} {}", waiting.role.word(), waiting.name),
        format!("address  {}", waiting.address),
        format!("access   {rights}"),
    ];
    confirm(common, "this process is waiting to be admitted with that code", &lines)?;
    let admitted = masters.admit(waiting).await?;
    let text = format!("admitted the {} at {}", admitted.role, admitted.address);
    common.print(&admitted, &text);
    Ok(())
}
