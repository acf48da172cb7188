//! The keys of access for S3.

use super::{Done, Masters};
use crate::fail::Fail;
use mooseng_core::pb::{self, access_request::Kind};
use mooseng_core::seam::rng::random_bytes;
use mooseng_core::trust::hex;
use serde::{Deserialize, Serialize};

/// A key that a call has made. No later call tells its secret.
#[derive(Deserialize, Serialize)]
pub(crate) struct NewAccessKey {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub export: String,
    /// The `uid:gid` that its requests count as.
    pub user: String,
}

impl NewAccessKey {
    /// The variables in which clients look for it.
    pub(crate) fn variables(&self) -> [(&'static str, &str); 2] {
        [
            ("AWS_ACCESS_KEY_ID", &self.access_key_id),
            ("AWS_SECRET_ACCESS_KEY", &self.secret_access_key),
        ]
    }
}

/// A key that the cluster has.
#[derive(Serialize)]
pub(crate) struct AccessKey {
    pub access_key_id: String,
    pub export: String,
    /// The day, in UTC.
    pub created: String,
}

impl Masters {
    /// Makes a key with the rights of an export.
    pub(crate) async fn create_access_key(&self, export: &str) -> Result<NewAccessKey, Fail> {
        let pb::Owner { uid, gid } =
            self.find_export(export).await?.row.grant.unwrap_or_default().owner(0, 0);
        let id = format!("MK{}", hex(&random_bytes(9)).to_uppercase());
        let secret = hex(&random_bytes(20));
        let key = pb::AccessKeyRow { id, secret, export: export.to_owned(), created_ns: 0 };
        self.access(Kind::AddAccessKey(key.clone())).await?;
        Ok(NewAccessKey {
            access_key_id: key.id,
            secret_access_key: key.secret,
            export: key.export,
            user: format!("{uid}:{gid}"),
        })
    }

    /// All keys.
    pub(crate) async fn list_access_keys(&self) -> Result<Vec<AccessKey>, Fail> {
        let key = |row: pb::AccessKeyRow| {
            let created =
                time::UtcDateTime::UNIX_EPOCH + std::time::Duration::from_nanos(row.created_ns);
            AccessKey {
                access_key_id: row.id,
                export: row.export,
                created: created.date().to_string(),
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
    pub(crate) async fn revoke_access_key(&self, id: &str) -> Result<Done, Fail> {
        self.access(Kind::RevokeAccessKey(id.trim().to_owned())).await.map(|_| Done {})
    }
}
