//! Orders of calls that the racers would take too long to find, or do not make.

use super::racer::{INNER, NAMES};
use super::{FILE, RACES, Track, look_up_names, make_directory, takes_lease};
use futures_util::future::try_join;
use mooseng_client::{Client, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::O_RDWR;
use std::sync::Arc;

pub(super) async fn run(track: &Track) {
    lease_meets_old_name(track).await;
    renamed_home_loses_file(track).await;
    if !track.write_backs_fail {
        calm(track.racing[0].run(&track.day, unlink_meets_truncation).await);
    }
}

/// Another mount moves a directory to a name that this mount has cached as absent. This mount gets
/// the directory's lease, and then renames it and changes its mode at once. An early answer to the
/// second call would lack the first.
async fn lease_meets_old_name(track: &Track) {
    let Track { day, racing: [owner, _], bystander, .. } = track;
    let (dir, inner) = bystander.run(day, |client| make_directory(client, RACES, 0)).await;
    owner.run(day, |client| look_up_names(client, dir)).await;
    let moves = async move |client: Arc<Client>| client.rename(dir, INNER, dir, NAMES[0], 0).await;
    calm(bystander.run(day, moves).await);
    owner.run(day, |client| takes_lease(client, inner)).await;
    let changes = async move |client: Arc<Client>| {
        let set = SetAttr { mode: Some(0o700), ..SetAttr::default() };
        let renames = client.rename(dir, NAMES[0], dir, NAMES[1], 0);
        try_join(renames, client.setattr(inner, set)).await
    };
    calm(owner.run(day, changes).await);
}

/// A mount renames a directory that it has made, in one that another mount reads. That mount then
/// removes a held file in it, without a lookup that would recall the file. O3: the holder sees that
/// the file has no name.
async fn renamed_home_loses_file(track: &Track) {
    let Track { day, racing: [owner, _], bystander, .. } = track;
    let (dir, _) = bystander.run(day, |client| make_directory(client, RACES + 2, 0)).await;
    let makes = async move |client: Arc<Client>| {
        let home = InodeId(client.mkdir(dir, NAMES[0], FILE).await?.inode);
        let file = InodeId(client.mknod(home, NAMES[0], FILE).await?.inode);
        client.rename(dir, NAMES[0], dir, NAMES[1], 0).await.map(|()| (home, file))
    };
    let (home, file) = calm(owner.run(day, makes).await);
    calm(bystander.run(day, async move |client| client.unlink(home, NAMES[0]).await).await);
    let set = SetAttr { mode: Some(0o700), ..SetAttr::default() };
    let changed = owner.run(day, async move |client| client.setattr(file, set).await).await;
    if changed.is_ok_and(|attr| attr.nlink > 0) {
        violation(
            Oracle::Durability,
            "a held file still has the name that another mount has removed",
        );
    }
}

/// A held file loses one of two names while its truncation is under way. O3: the bytes that were
/// cut off stay away.
async fn unlink_meets_truncation(client: Arc<Client>) -> Result<(), Errno> {
    const BYTES: usize = 100;
    let (dir, _) = make_directory(client.clone(), RACES + 1, 0).await;
    let file = InodeId(client.mknod(dir, b"first", FILE).await?.inode);
    let handle = client.open(file, O_RDWR).await?;
    client.write(handle, 0, vec![1; BYTES].into()).await?;
    client.link(file, dir, b"second").await?;
    client.release(handle).await;
    let resize = |size| client.setattr(file, SetAttr { size: Some(size), ..SetAttr::default() });
    try_join(resize(0), client.unlink(dir, b"first")).await?;
    resize(BYTES as u64).await?;
    let handle = client.open(file, O_RDWR).await?;
    if client.read(handle, 0, BYTES).await?.concat() != [0; BYTES] {
        violation(Oracle::Durability, "a file shows bytes that a truncation has cut off");
    }
    client.release(handle).await;
    Ok(())
}
