//! The kernel's overlay with its upper layer on a mount, and the calls that container runtimes
//! make.

use super::Use;

#[test]
fn an_overlay_has_its_upper_layer_on_a_mount() {
    // The namespace of the overlay's mount ends within a moment, so it keeps no mount of another
    // test alive for long.
    let works = r#"
        mkdir -p lower/d upper work merged
        for name in kept changed renamed removed d/inner; do cp "$NOISE" lower/$name; done
        unshare -m bash -euc '
            mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none merged
            echo more >> merged/changed
            mv merged/renamed merged/new
            rm -r merged/removed merged/d
            mkdir merged/d
            find merged -type f | sort | xargs cksum'"#;
    let looks =
        "find upper -printf '%p %y\\n' | sort; stat -c %t:%T upper/renamed; cksum upper/new";
    let probe = "test $UID = 0 && grep -qw overlay /proc/filesystems && test $(stat -fc %T /tmp) != overlayfs";
    if let Some(said) = (Use { name: "overlay", probe, works, looks }).compare() {
        assert!(said.contains("upper/renamed c"), "{said}");
    }
}

#[test]
fn a_file_keeps_its_time_of_birth() {
    let works = r#"
        touch first; sleep 0.05; touch second; sleep 0.05
        stat -c %.9W first > born
        echo more >> first; touch -d 2001-01-01 first; mv first moved"#;
    let looks = "stat -c %.9W moved | cmp - born; ls -t --time=birth; stat -c %w moved | grep -c :";
    // Linux asks a FUSE filesystem for that time from 6.6 on.
    let probe = "ls --time=birth / && printf '6.6\\n%s\\n' $(uname -r) | sort -VC";
    Use { name: "btime", probe, works, looks }.compare();
}
