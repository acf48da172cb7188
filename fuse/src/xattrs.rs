//! Requests about extended attributes. The client has those of files; the mount itself answers
//! those that [`xattrs`] names.

use crate::callers::{CAP_FSETID, CAP_SYS_ADMIN, capable, groups};
use crate::filesystem::{MooseFilesystem, bytes};
use crate::shared::{done, xattr};
use bytes::Bytes;
use fuser::*;
use mooseng_client::VolumeQuestion;
use mooseng_client::kernel::Call;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::rights::UNSEEN_GROUPS;
use mooseng_core::posix::xattrs::{self, Get, Set};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

impl MooseFilesystem {
    pub(crate) fn set_xattr(
        &self,
        (call, group): (Call, u32),
        name: &OsStr,
        value: &[u8],
        flags: i32,
        reply: ReplyEmpty,
    ) {
        match xattrs::to_set(name.as_bytes()) {
            Ok(Set::DropCaches) => {
                self.shared.client.drop_caches();
                return reply.ok();
            }
            Ok(Set::Class) => {
                let class = String::from_utf8_lossy(value).into_owned();
                return self.spawn_for(call, (reply, done), move |shared| async move {
                    shared.frontend.settle(call, shared.client.set_class(call.ino, &class).await)
                });
            }
            Ok(Set::Convert) => {
                let class = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
                let Some(class) = class else {
                    return done(reply, Err(mooseng_core::errno::Errno::EINVAL));
                };
                return self.spawn_for(call, (reply, done), move |shared| async move {
                    shared.frontend.settle(call, shared.client.convert(call.ino, class).await)
                });
            }
            Ok(Set::Acl) => {
                let name = bytes(name);
                let value = Bytes::copy_from_slice(value);
                return self.spawn_for(call, (reply, done), move |shared| {
                    crate::callers::in_group(Some(group), async move {
                        let call = shared.changing(call, group).await?;
                        let keeps_setgid = |gid| {
                            let all = groups(call.caller).unwrap_or_default();
                            // On a directory the bit is no privilege, so it stays if the caller may
                            // be a member.
                            let is_dir = shared
                                .client
                                .known_attr(call.ino)
                                .is_some_and(|it| it.kind() == FileKind::Directory);
                            all.contains(&gid)
                                || (is_dir && all.contains(&UNSEEN_GROUPS))
                                || capable(call.caller, CAP_FSETID)
                        };
                        shared.frontend.set_acl(call, (&name, &value), keeps_setgid).await
                    })
                });
            }
            Ok(Set::S3(setting)) => {
                let value = Bytes::copy_from_slice(value);
                return self.spawn_for(call, (reply, done), move |shared| async move {
                    let outcome = shared.client.set_s3_setting(call.ino, setting, value).await;
                    shared.frontend.settle(call, outcome)
                });
            }
            Ok(Set::Stored) => {}
            Err(error) => return done(reply, Err(error)),
        }
        let name = bytes(name);
        let value = Bytes::copy_from_slice(value);
        self.spawn_for(call, (reply, done), move |shared| async move {
            let call = shared.changing(call, group).await?;
            let outcome = shared.client.setxattr(call.ino, &name, &value, flags as u32).await;
            shared.frontend.settle(call, outcome)
        });
    }

    pub(crate) fn get_xattr(&self, call: Call, name: &OsStr, size: u32, reply: ReplyXattr) {
        let at_once =
            |reply, outcome| xattr((reply, size), self.shared.frontend.settle(call, outcome));
        if let Some(question) = VolumeQuestion::parse(name.as_bytes()) {
            return self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
                let answer = shared.client.about_volume(call.ino, question).await;
                shared
                    .frontend
                    .settle(call, answer.map(|it| prost::Message::encode_to_vec(&it).into()))
            });
        }
        let absent = match xattrs::to_get(name.as_bytes()) {
            Ok(Get::Mount) => return at_once(reply, Ok(self.shared.about.clone().into())),
            Ok(Get::Sync) => {
                return self.spawn(call, ((reply, size), xattr), move |shared| async move {
                    Ok(shared.sync_report().await.into())
                });
            }
            Ok(Get::Classes) => return self.describe(call, None, size, reply),
            Ok(Get::Extents(from)) => return self.describe(call, Some(from), size, reply),
            Ok(Get::Check(from)) => {
                return self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
                    shared.frontend.settle(call, shared.client.check_bytes(call.ino, from).await)
                });
            }
            Ok(Get::Computed) => {
                let name = bytes(name);
                return self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
                    shared
                        .frontend
                        .settle(call, shared.client.computed_xattr(call.ino, &name).await)
                });
            }
            Ok(Get::Stats) => return at_once(reply, Ok(self.shared.stats().into())),
            Ok(Get::Stored(absent)) => absent,
            Err(error) => return xattr((reply, size), Err(error)),
        };
        if !self.shared.frontend.is_squashed(call)
            && let Some(known) = self.shared.client.getxattr_cached(call.ino, name.as_bytes())
        {
            self.inline();
            return at_once(reply, known.map_err(|error| absent.replace(error)));
        }
        let name = bytes(name);
        self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
            let outcome = shared.client.getxattr(call.ino, &name).await;
            shared.frontend.settle(call, outcome.map_err(|error| absent.replace(error)))
        });
    }

    /// Answers with the extents from an offset on, or without one with the storage classes.
    fn describe(&self, call: Call, from: Option<u64>, size: u32, reply: ReplyXattr) {
        self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
            let answer = match from {
                Some(from) => {
                    shared
                        .client
                        .file_info(call.ino, from, mooseng_core::limits::XATTR_VALUE_BYTES_MAX)
                        .await
                }
                None => shared.client.list_classes().await,
            };
            let answer = answer.map(|answer| prost::Message::encode_to_vec(&answer).into());
            shared.frontend.settle(call, answer)
        });
    }

    pub(crate) fn list_xattrs(&self, call: Call, size: u32, reply: ReplyXattr) {
        self.spawn_for(call, ((reply, size), xattr), move |shared| async move {
            // As on a local filesystem, only callers with CAP_SYS_ADMIN see the names of `trusted.`
            // attributes.
            let outcome = shared.client.listxattr(call.ino).await.map(|mut names| {
                let trusted = |name: &Bytes| name.starts_with(b"trusted.");
                if names.iter().any(trusted) && !capable(call.caller, CAP_SYS_ADMIN) {
                    names.retain(|name| !trusted(name));
                }
                let mut list = Vec::new();
                for name in names {
                    list.extend_from_slice(&name);
                    list.push(0);
                }
                list.into()
            });
            shared.frontend.settle(call, outcome)
        });
    }

    pub(crate) fn remove_xattr(&self, call: Call, name: &OsStr, reply: ReplyEmpty) {
        let absent = match xattrs::to_remove(name.as_bytes()) {
            Ok(absent) => absent,
            Err(error) => return done(reply, Err(error)),
        };
        let name = bytes(name);
        self.spawn_for(call, (reply, done), move |shared| async move {
            let outcome = shared.client.removexattr(call.ino, &name).await;
            let outcome = outcome.map_err(|error| absent.replace(error));
            shared.frontend.settle(call, outcome)
        });
    }
}
