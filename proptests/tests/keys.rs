//! Compares the listings of a bucket with those of a sorted set, for any prefix, delimiter, start
//! and size of a page.

use crate::cluster::{Cluster, holding, seeds};
use mooseng_core::erasure::Layout;
use mooseng_objects::{Bucket, Error, Listing, Rights, Store};
use mooseng_proptests::{Draw, SplitMix};
use std::collections::BTreeSet;

/// Fewer than `below` characters, which sort on both sides of the slash.
fn text(draw: &mut SplitMix, below: u64) -> String {
    (0..draw.below(below))
        .map(|_| ['a', 'a', '/', '/', '-', '.', '0', 'é'][draw.below(8) as usize])
        .collect()
}

async fn listed(bucket: &Bucket, listing: Listing<'_>) -> Vec<String> {
    let mut all = Vec::<String>::new();
    loop {
        let after = all.last().map_or(listing.after, String::as_str);
        let page = bucket.list(Listing { after, ..listing }).await.expect("a page");
        assert!(page.entries.len() == listing.limit || !page.is_truncated);
        all.extend(page.entries.into_iter().map(|entry| entry.key));
        if !page.is_truncated {
            return all;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listings_are_those_of_a_sorted_set() {
    let cluster =
        Cluster::start("keys", Layout::new(1, 0).expect("a layout"), 1, Store::limits(&holding()))
            .await;
    let store = Store::over(cluster.client().await, "test").expect("the newest rules");
    for seed in seeds(0, 3) {
        let bucket =
            store.create_bucket(&format!("seed-{seed}"), &Rights::Export).await.expect("a bucket");
        let draw = &mut SplitMix(seed);
        let mut keys = BTreeSet::<String>::new();
        for _ in 0..200 {
            let key = text(draw, 7);
            let is_below = |key: &str, file: &str| key.starts_with(&format!("{file}/"));
            match bucket.begin(&key, Default::default()).await {
                Ok(writer) => writer
                    .finish(Default::default())
                    .await
                    .map(|_| _ = keys.insert(key))
                    .expect("an object"),
                Err(Error::Conflict) => {
                    assert!(keys.iter().any(|it| is_below(it, &key) || is_below(&key, it)), "{key}")
                }
                Err(error) => assert!(matches!(error, Error::BadKey(_)), "{key}: {error}"),
            }
            if let Some(key) = keys.iter().nth(draw.below(100) as usize).cloned() {
                bucket.delete(&key, Default::default()).await.expect("a deletion");
                keys.remove(&key);
            }
            let prefix = &text(draw, 3);
            let delimiter = &text(draw, 3);
            let after = &text(draw, 4);
            let shown = keys.iter().filter_map(|key| {
                let at =
                    key.strip_prefix(prefix)?.find(delimiter).filter(|_| !delimiter.is_empty());
                Some(at.map_or(&key[..], |at| &key[..prefix.len() + at + delimiter.len()]))
            });
            let expected = BTreeSet::from_iter(shown.filter(|key| *key > after.as_str()));
            let listing = Listing { prefix, delimiter, after, limit: 1 + draw.below(8) as usize };
            assert_eq!(
                listed(&bucket, listing).await,
                Vec::from_iter(expected),
                "seed {seed}: {listing:?} of {keys:?}"
            );
        }
    }
    store.client().shutdown().await.expect("nothing to write");
    cluster.stop().await;
}
