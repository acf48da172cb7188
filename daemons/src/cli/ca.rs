//! `mooseng ca`, `mooseng token`, `mooseng invite` and `mooseng admit`.

use super::{Common, export};
use crate::setup;
use clap::{Args, Subcommand, ValueEnum};
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{InviteRequest, NodeRole};
use mooseng_process::fail::Fail;
use mooseng_process::{credentials, out, units};
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct Consent {
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    /// Shows what a command will do, and ends it unless the user agrees.
    fn ask(&self, what: &str, list: &[String]) -> Result<(), Fail> {
        eprintln!("{what}");
        list.iter().for_each(|line| eprintln!("  {line}"));
        if self.yes {
            return Ok(());
        }
        eprintln!("go on? [y/N]");
        let mut answer = String::new();
        let _ = std::io::stdin().read_line(&mut answer);
        if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
            return Ok(());
        }
        Err(Fail::new("nothing was changed: answer y, or use --yes in a script"))
    }
}

#[derive(Subcommand)]
pub(super) enum CaCommand {
    /// Give a cluster from version 0.1.0 its identity while it runs, and sign the processes that it
    /// has
    Create(Consent),
    /// From now on refuse every process without a credential
    Enforce(Consent),
    /// Draw a new root and new ticket keys, and end all tokens; every process is signed anew while
    /// it runs
    Rotate,
    /// Show the keys that the cluster has admitted
    List,
    /// Write a credential for a monitoring system or for `mooseng ui`: it reads the state of the
    /// cluster, changes nothing, and cannot mount
    Reader {
        /// The name under which `ca list` shows its key
        name: String,
        /// File for the credential [default: NAME.credential]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Write a credential with all rights, for a job that makes backups on another machine
    Administrator {
        /// File for the credential
        #[arg(long, value_name = "FILE", default_value = "administrator.credential")]
        out: PathBuf,
    },
    /// Forget an admitted key, except that of a master in the group and the first one of an export
    Revoke {
        /// The key, as `ca list` shows it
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
    /// What the token admits, any number of times
    role: Joiner,
    /// End all earlier tokens and invitations of this role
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
    /// What the new machine becomes; a master's token works once, the others for any number of
    /// machines
    role: Invited,
    /// The export that a mount gets [default: all]
    #[arg(long, value_name = "NAME")]
    export: Option<String>,
    /// How long the token works, such as 30min or 7d; at most a year [default: 24h]
    #[arg(long, value_name = "TIME")]
    valid: Option<String>,
    /// End all earlier invitations of this role
    #[arg(long)]
    rotate: bool,
}

#[derive(Args)]
pub(super) struct AdmitArgs {
    /// The code that the process has printed
    code: String,
    /// Give a mount the rights of this export [default: the whole filesystem, also for root]
    #[arg(long, value_name = "EXPORT")]
    like: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(common: &Common, command: CaCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    let (done, text) = match command {
        CaCommand::Create(consent) => return create(common, &consent).await,
        CaCommand::List => return list(common).await,
        CaCommand::Reader { name, out } => {
            let file =
                out.unwrap_or_else(|| format!("{}.credential", name.replace('/', "_")).into());
            let place = export::new_file(&file)?;
            let made = masters.add_reader(&name, &place).await?;
            common.print(
                &made,
                &format!("{place} only reads; use it as:  mooseng --credential {place} health"),
            );
            return Ok(());
        }
        CaCommand::Administrator { out } => {
            let place = export::new_file(&out)?;
            let made = masters.add_administrator(&place).await?;
            let line =
                format!("{place} has all rights; use it as:  mooseng --credential {place} status");
            common.print(&made, &line);
            return Ok(());
        }
        CaCommand::Enforce(consent) => {
            let status = common.connect()?.status().await?;
            if status.has_identity {
                let count = status.in_clear.len();
                consent.ask(
                    &format!("{count} processes have no credential, and will be refused"),
                    &status.in_clear,
                )?;
            }
            (masters.enforce().await?, "the cluster refuses every process without a credential")
        }
        CaCommand::Rotate => {
            (masters.rotate().await?, "the cluster has a new root; earlier tokens have ended")
        }
        CaCommand::Revoke { key } => (masters.revoke(&key).await?, "the key is revoked"),
    };
    masters.update_credential().await;
    common.print(&done, text);
    Ok(())
}

async fn create(common: &Common, consent: &Consent) -> Result<(), Fail> {
    let status = common.connect()?.status().await?;
    if status.has_identity {
        return Err(Fail::new(
            "the cluster has an identity already: `mooseng ca rotate` renews it",
        ));
    }
    credentials::shelf()?;
    consent.ask(
        "these processes get a credential, with all the rights that they have now",
        &status.in_clear,
    )?;
    let new = common.connect()?.create_identity().await?;
    let path = &new.credential;
    let text = format!(
        "the administrator's credential is {path}\nwhen `mooseng status` names no process in \
         clear, run `mooseng ca enforce`"
    );
    common.print(&new, &text);
    Ok(())
}

async fn list(common: &Common) -> Result<(), Fail> {
    let keys = common.connect()?.list_keys().await?;
    if common.json {
        out::json(&keys);
    } else {
        let rows =
            keys.into_iter().map(|key| vec![key.key, key.role.to_owned(), key.name, key.from]);
        out::table(&["KEY", "ROLE", "NAME", "ADMITTED FROM"], rows);
    }
    Ok(())
}

pub(super) async fn token(common: &Common, args: TokenArgs) -> Result<(), Fail> {
    let (role, then) = match args.role {
        Joiner::Master => (NodeRole::Master, "\nthen give it a vote:  mooseng master add ADDRESS"),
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
        let wrong =
            || Fail::usage(format!("--valid {typed} is no time: give one such as 30min or 7d"));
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
            "`{}` is no code: copy the 32 digits that the waiting process has printed",
            args.code
        ))
    };
    let code = Uuid::parse(args.code.trim()).ok_or_else(malformed)?;
    let masters = common.connect()?;
    let waiting = masters.find_waiting(code, args.like).await?;
    let rights = match (waiting.role, &waiting.export) {
        (_, Some(export)) => export::describe(export),
        (NodeRole::Master, _) => "gets all metadata and the cluster's root key".to_owned(),
        (NodeRole::Chunkserver, _) => "stores bytes of all volumes".to_owned(),
        _ => "may read and change everything".to_owned(),
    };
    let lines = [
        format!("role     {} {}", waiting.role.word(), waiting.name),
        format!("address  {}", waiting.address),
        format!("rights   {rights}"),
    ];
    args.consent.ask("this process waits under the code", &lines)?;
    let admitted = masters.admit(waiting).await?;
    let text = format!("the {} at {} is admitted", admitted.role, admitted.address);
    common.print(&admitted, &text);
    Ok(())
}
