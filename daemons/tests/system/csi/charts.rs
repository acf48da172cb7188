//! The Helm charts as far as they can be checked without Kubernetes.

use crate::common::text;
use crate::programs::is_installed;
use std::process::{Command, Output};

fn render(chart: &str, values: &str) -> Output {
    let chart = format!("{}/packaging/kubernetes/{chart}", env!("CARGO_MANIFEST_DIR"));
    let words = ["template", "own", &chart, "--kube-version", "1.34.0", "--set", values];
    Command::new("helm").args(words).output().unwrap()
}

fn rendered(chart: &str, values: &str) -> String {
    let output = render(chart, values);
    assert!(output.status.success(), "{values}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn the_values_of_version_0_4_0_give_what_the_defaults_give() {
    if !is_installed("helm", "helm version") {
        return;
    }
    // `helm upgrade --reuse-values` leaves the newer values out.
    for (chart, newer) in [
        ("mooseng", "zoneLabel backup copies recovery s3 monitoring chunkserver.extraDisks"),
        ("mooseng", "master.podAnnotations master.serviceAnnotations"),
        ("mooseng-csi", "monitoring node.cacheDir node.podAnnotations controller.podAnnotations"),
    ] {
        let without = newer.replace(' ', "=null,") + "=null";
        assert_eq!(rendered(chart, &without), rendered(chart, "image.tag=latest"));
    }
    let target = "backup.claim=disk,copies.store=s3://b,copies.secret=key";
    let without = "backup.schedule=null,backup.last=null,backup.keep=null,copies.schedule=null";
    let all = rendered("mooseng", target);
    assert_eq!(rendered("mooseng", &format!("{target},{without}")), all);
    assert_eq!(all.matches("kind: CronJob").count(), 2);
}

#[test]
fn mistyped_and_contradictory_values_are_refused() {
    if !is_installed("helm", "helm version") {
        return;
    }
    for (chart, values, named) in [
        ("mooseng", "master.replica=5", "replica"),
        ("mooseng", "chunkserver.size=100GB", "size"),
        ("mooseng", "backup.store=https://host/bucket", "store"),
        ("mooseng", "backup.store=s3://bucket", "backup.secret"),
        ("mooseng", "copies.claim=disk", "copies.secret"),
        ("mooseng", "recovery.backup=newest", "backup.claim"),
        ("mooseng", "recovery.survivor=own-master-3,recovery.lost={m1}", "own-master-2"),
        ("mooseng", "recovery.survivor=own-master-2", "recovery.lost"),
        (
            "mooseng",
            "chunkserver.extraDisks[0].name=data,chunkserver.extraDisks[0].size=1Gi",
            "already in use",
        ),
        ("mooseng-csi", "storageClass.parameters.histroy=all", "histroy"),
        ("mooseng-csi", "storageClass.reclaimPolicy=retain", "reclaimPolicy"),
    ] {
        let output = render(chart, values);
        let said = text(&output.stderr);
        assert!(!output.status.success() && said.contains(named), "{values}: {said}");
    }
}
