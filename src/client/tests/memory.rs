//! Memory that a mount takes for many readers at once.

use super::cluster::Cluster;
use super::{close, create, noise, open, write};
use futures_util::future::join_all;
use mooseng_core::limits::Limits;

const FILES: usize = 64;
const FILE_BYTES: usize = 2 << 20;
const READ_BYTES: usize = 128 << 10;

/// Read-ahead for one reader must not evict bytes that another one has not read yet. Otherwise the
/// client would fetch them twice.
#[test]
fn many_readers_share_the_memory() {
    let limits = Limits { data_cache_bytes: 32 << 20, ..Limits::production() };
    let most = limits.data_cache_bytes * 3 / 2;
    let cluster = Cluster::with("readers", 1, 2, (1, 1), limits);
    let a = cluster.mount();
    cluster.block_on(async {
        for file in 0..FILES {
            let (_, handle) = create(&a, &format!("f{file}")).await;
            write(&a, handle, 0, &noise(file as u64, FILE_BYTES)).await.unwrap();
            close(&a, handle).await.unwrap();
        }
        a.drop_caches();
        let before = a.stats().read_bytes;
        let readers = (0..FILES).map(|file| {
            let a = &a;
            async move {
                let (_, handle) = open(a, &format!("f{file}"), libc::O_RDONLY).await;
                let mut held = 0;
                for at in (0..FILE_BYTES).step_by(READ_BYTES) {
                    let found = a.read(handle, at as u64, READ_BYTES).await.unwrap().concat();
                    assert_eq!(found.len(), READ_BYTES);
                    held = held.max(a.fetcher.held());
                }
                close(a, handle).await.unwrap();
                held
            }
        });
        let held = join_all(readers).await.into_iter().max().unwrap();
        assert!(held <= most, "{held} bytes held, the limit is {most}");
        let fetched = a.stats().read_bytes - before;
        let wanted = (FILES * FILE_BYTES) as u64;
        assert!(fetched < wanted * 5 / 4, "{fetched} bytes were fetched to read {wanted}");
    });
}
