//! The keys of access for S3.

use super::{Done, Masters};
use mooseng_core::pb::{self, access_request::Kind};
use mooseng_core::seam::rng::random_bytes;
use mooseng_core::trust::hex;
use mooseng_process::fail::Fail;
use serde::{Deserialize, Serialize};

/// A key that a call has made. No later call tells its secret.
#[derive(Deserialize, Serialize)]
pub struct NewAccessKey {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub export: String,
    /// The `uid:gid` that its requests count as.
    pub user: String,
    #[serde(default, flatten)]
    pub limit: Limit,
}

/// The part of its export that a key may use.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Limit {
    /// `None` stands for all.
    pub bucket: Option<String>,
    pub prefix: String,
    pub read_only: bool,
}

impl From<pb::KeyLimit> for Limit {
    fn from(pb::KeyLimit { bucket, prefix, read_only }: pb::KeyLimit) -> Limit {
        Limit { bucket: Some(bucket).filter(|it| !it.is_empty()), prefix, read_only }
    }
}

impl Limit {
    fn row(self) -> Option<pb::KeyLimit> {
        let is_limited = self != Limit::default();
        let Limit { bucket, prefix, read_only } = self;
        is_limited.then(|| pb::KeyLimit { bucket: bucket.unwrap_or_default(), prefix, read_only })
    }
}

/// What an administrator chooses for a new key. The id and the secret are drawn by default.
#[derive(Default)]
pub struct KeyWish {
    pub id: Option<String>,
    pub secret: Option<String>,
    pub limit: Limit,
}

impl NewAccessKey {
    /// The variables in which clients look for it.
    pub fn variables(&self) -> [(&'static str, &str); 2] {
        [
            ("AWS_ACCESS_KEY_ID", &self.access_key_id),
            ("AWS_SECRET_ACCESS_KEY", &self.secret_access_key),
        ]
    }
}

/// A key that the cluster has.
#[derive(Serialize)]
pub struct AccessKey {
    pub access_key_id: String,
    pub export: String,
    /// The day, in UTC.
    pub created: String,
    #[serde(flatten)]
    pub limit: Limit,
}

impl Masters {
    /// Makes a key with the rights of an export, or a part of them.
    pub async fn create_access_key(
        &self,
        export: &str,
        wish: KeyWish,
    ) -> Result<NewAccessKey, Fail> {
        let pb::Owner { uid, gid } =
            self.find_export(export).await?.row.grant.unwrap_or_default().owner(0, 0);
        let key = pb::AccessKeyRow {
            id: wish.id.unwrap_or_else(|| format!("MK{}", hex(&random_bytes(9)).to_uppercase())),
            secret: wish.secret.unwrap_or_else(|| hex(&random_bytes(20))),
            export: export.to_owned(),
            created_ns: 0,
            limit: wish.limit.clone().row(),
        };
        let add = if key.limit.is_some() { Kind::AddLimitedKey } else { Kind::AddAccessKey };
        self.access(add(key.clone())).await?;
        Ok(NewAccessKey {
            access_key_id: key.id,
            secret_access_key: key.secret,
            export: key.export,
            user: format!("{uid}:{gid}"),
            limit: wish.limit,
        })
    }

    /// All keys.
    pub async fn list_access_keys(&self) -> Result<Vec<AccessKey>, Fail> {
        let key = |row: pb::AccessKeyRow| {
            let created =
                time::UtcDateTime::UNIX_EPOCH + std::time::Duration::from_nanos(row.created_ns);
            AccessKey {
                access_key_id: row.id,
                export: row.export,
                created: created.date().to_string(),
                limit: row.limit.unwrap_or_default().into(),
            }
        };
        Ok(self
            .access(Kind::ListAccessKeys(pb::EmptyRow {}))
            .await?
            .access_keys
            .into_iter()
            .map(key)
            .collect())
    }

    /// Returns when no gateway accepts the key any more.
    pub async fn revoke_access_key(&self, id: &str) -> Result<Done, Fail> {
        self.access(Kind::RevokeAccessKey(id.trim().to_owned())).await.map(|_| Done {})
    }
}
