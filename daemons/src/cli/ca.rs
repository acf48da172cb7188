//! `mooseng ca`, `mooseng token` and `mooseng admit`.

use super::{Common, export, out, status};
use crate::credentials;
use crate::fail::Fail;
use clap::{Args, Subcommand, ValueEnum};
use mooseng::ids::Uuid;
use mooseng::pb::{self, Credential, EmptyRow, NodeRole, access_request::Kind};
use mooseng::trust::short;
use serde_json::json;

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
    /// Give a cluster from version 0.1.0 its identity while it runs, and sign the processes that it has
    Create(Consent),
    /// From now on refuse every process without a credential
    Enforce(Consent),
    /// Draw a new root and new ticket keys, and end all tokens; every process is signed anew while it runs
    Rotate,
    /// Show the keys that the cluster has admitted
    List,
    /// Forget the key of an administrator, of a chunkserver, or of a master that has not joined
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
    let text = match command {
        CaCommand::Create(consent) => return create(common, &consent).await,
        CaCommand::List => return list(common).await,
        CaCommand::Enforce(consent) => {
            let status = status::fetch(common).await?;
            if status.has_identity {
                let count = status.in_clear.len();
                consent.ask(
                    &format!("{count} processes have no credential, and will be refused"),
                    &status.in_clear,
                )?;
            }
            masters.access(Kind::Enforce(EmptyRow {})).await?;
            "the cluster refuses every process without a credential"
        }
        CaCommand::Rotate => {
            masters.access(Kind::Rotate(EmptyRow {})).await?;
            "the cluster has a new root; earlier tokens have ended"
        }
        CaCommand::Revoke { key } => {
            let mut parties = masters.list_access().await?.parties.into_iter();
            let party = parties.find(|party| short(&party.key).eq_ignore_ascii_case(key.trim()));
            let party = party.ok_or_else(|| {
                Fail::new(format!("the cluster knows no key {key}: see `mooseng ca list`"))
            })?;
            masters.access(Kind::Revoke(party.key)).await?;
            "the key is revoked"
        }
    };
    masters.update_credential().await;
    out::result(common.json, &json!({}), text);
    Ok(())
}

async fn create(common: &Common, consent: &Consent) -> Result<(), Fail> {
    let status = status::fetch(common).await?;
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
    let new = Credential::draw(NodeRole::Tool);
    let reply = common.connect()?.access(Kind::CreateAuthority(new.public_key())).await?;
    let path =
        credentials::leave(&new.signed(reply.certificate, reply.roster.unwrap_or_default()))?;
    let text = format!(
        "the administrator's credential is {path}\nwhen `mooseng status` names no process in \
         clear, run `mooseng ca enforce`"
    );
    out::result(common.json, &json!({ "credential": path }), &text);
    Ok(())
}

/// Which master, chunkserver or export a key belongs to.
fn name(party: &pb::PartyRow) -> String {
    match (party.role(), party.node) {
        (NodeRole::Master, node @ 1..) => format!("m{node}"),
        (NodeRole::Chunkserver, server @ 1..) => format!("s{server}"),
        _ => party.export.clone(),
    }
}

async fn list(common: &Common) -> Result<(), Fail> {
    let mut parties = common.connect()?.list_access().await?.parties;
    parties.sort_by_key(|party| (party.role, party.node));
    let rows = parties.iter().map(|party| {
        [short(&party.key), party.role().word().to_owned(), name(party), party.address.clone()]
    });
    if common.json {
        let party = |[key, role, name, from]: [String; 4]| json!({ "key": key, "role": role, "name": name, "from": from });
        out::json(&rows.map(party).collect());
    } else {
        out::table(&["KEY", "ROLE", "NAME", "ADMITTED FROM"], rows.map(Vec::from));
    }
    Ok(())
}

pub(super) async fn token(common: &Common, args: TokenArgs) -> Result<(), Fail> {
    let (role, then) = match args.role {
        Joiner::Master => (NodeRole::Master, "\nthen give it a vote:  mooseng master add ADDRESS"),
        Joiner::Chunkserver => (NodeRole::Chunkserver, ""),
    };
    let request = pb::TokenRequest { role: role.into(), rotate: args.rotate };
    let token = common.connect()?.access(Kind::Token(request)).await?.token;
    let command = format!("mooseng-{} --data DIR --join {token}", role.word());
    // Standard output has only the word, for `--join $(mooseng token ...)`.
    out::result(common.json, &json!({ "token": token, "command": command }), &token);
    if !common.json {
        eprintln!("on the new machine:   {command}{then}");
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
    let code = Uuid::parse(args.code.trim()).ok_or_else(malformed)?.to_string();
    let request = pb::AdmitRequest { code, confirmed: false, like: args.like.unwrap_or_default() };
    let masters = common.connect()?;
    let mut found = masters.access(Kind::Admit(request.clone())).await?;
    let (party, export) = (found.parties.pop().unwrap_or_default(), found.exports.pop());
    let rights = match (party.role(), &export) {
        (_, Some(export)) => export::describe(export, &masters.list_access().await?.volumes),
        (NodeRole::Master, _) => "gets all metadata and the cluster's root key".to_owned(),
        (NodeRole::Chunkserver, _) => "stores bytes of all volumes".to_owned(),
        _ => "may read and change everything".to_owned(),
    };
    let (role, address) = (party.role().word(), &party.address);
    let lines = [
        format!("role     {role} {}", name(&party)),
        format!("address  {address}"),
        format!("rights   {rights}"),
    ];
    args.consent.ask("this process waits under the code", &lines)?;
    masters.access(Kind::Admit(pb::AdmitRequest { confirmed: true, ..request })).await?;
    let value = json!({ "role": role, "address": address, "key": short(&party.key) });
    out::result(common.json, &value, &format!("the {role} at {address} is admitted"));
    Ok(())
}
