//! `mooseng ca`, `mooseng token` and `mooseng admit`.

use super::{Common, export, out};
use crate::credentials;
use crate::fail::Fail;
use clap::{Args, Subcommand, ValueEnum};
use mooseng_core::ids::Uuid;
use mooseng_core::pb::NodeRole;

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
    /// End all earlier tokens of this role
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
