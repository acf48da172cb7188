//! The cache on a mount's local disk.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::image::Image;
use crate::common::{json, need_fuse, noise, one_line, text, turn, until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

#[test]
fn a_warm_cache_serves_the_next_mount_and_damage_to_it_is_harmless() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("cache", Options::new(1, 2));
    let plain = cluster.mount("plain");
    let cache = cluster.temp.path().join("made/cache");
    let files = [("set/large", noise(1, 3 << 20)), ("set/in/small", noise(2, 9_000))];
    fs::create_dir_all(plain.path("set/in")).unwrap();
    files.iter().for_each(|(name, content)| fs::write(plain.path(name), content).unwrap());
    let said = one_line("mooseng", &["warm", plain.path("set").to_str().unwrap()], 1);
    assert!(said.contains("cache_dir=DIR"), "{said}");

    let option = format!("cache_dir={},cache_size=16 MiB", cache.display());
    let mount = cluster.mount_with("first", &["-o", &option, &cluster.masters_flag()]);
    let warmed = json("mooseng", &["--json", "warm", mount.path("set").to_str().unwrap()]);
    assert_eq!((&warmed[0]["files"], &warmed[0]["bytes"]), (&2.into(), &3_154_728.into()));
    let mut second = cluster.command("mooseng-mount");
    second.args(["-f", "-o", &option, &cluster.masters_flag()]).arg(cluster.temp.dir("second"));
    let second = second.output().unwrap();
    assert!(!second.status.success() && text(&second.stderr).contains("in use by another mount"));
    mount.unmount();

    // Returns the bytes that a new mount has read from chunkservers.
    let read = |name: &str, harm: &dyn Fn()| {
        let mount = cluster.mount_with(name, &["-o", &option, &cluster.masters_flag()]);
        harm();
        for (name, content) in &files {
            assert!(fs::read(mount.path(name)).unwrap() == *content, "{name}");
        }
        let fetched = mount.stats()["client"]["read_bytes"].as_u64().unwrap();
        mount.unmount();
        fetched
    };
    let blocks = || File::options().write(true).open(cache.join("mooseng-cache.blocks")).unwrap();
    assert_eq!(read("sound", &|| {}), 0);
    assert!(read("damaged", &|| blocks().write_all_at(&noise(3, 2 << 20), 5_000).unwrap()) > 0);
    assert!(read("emptied", &|| blocks().set_len(0).unwrap()) >= 3 << 20);
    read("deleted", &|| fs::remove_dir_all(&cache).unwrap());

    let image = Image::mount(&cache, 16 << 20);
    let mount = cluster.mount_with("full", &["-o", &option, &cluster.masters_flag()]);
    image.fill();
    let warm = cluster.command("mooseng").arg("warm").arg(mount.path("set")).output().unwrap();
    assert!(
        !warm.status.success() && text(&warm.stderr).contains("free up space on the cache disk")
    );
    mount.unmount();
}

#[test]
fn wrong_options_of_the_cache_name_the_remedy() {
    for (options, remedy) in [
        ("cache_size=1G", "add cache_dir=DIR"),
        ("cache_dir=here", "must be absolute"),
        ("cache_dir=/c,cache_size=100", "from 16M"),
        ("cache_dir=/c,cache_size=much", "such as 100G"),
    ] {
        let said = one_line("mooseng-mount", &["-o", options, "127.0.0.1:1", "/mnt"], 2);
        assert!(said.contains(remedy), "{said}");
    }
}

#[test]
fn the_cache_takes_no_file_that_another_user_can_read() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("cache-shared", Options::new(1, 2));
    let cache = cluster.temp.dir("cache");
    let dir = cluster.temp.dir("mount");
    let option = format!("cache_dir={}", cache.display());
    for prepare in ["chown 1000 $0", "chmod 644 $0", "ln $0 ../other"] {
        let line = format!("rm -f *; umask 77; touch $0; {prepare}");
        let mut sh = Command::new("sh");
        assert!(
            sh.args(["-ec", &line, "mooseng-cache.blocks"])
                .current_dir(&cache)
                .status()
                .unwrap()
                .success()
        );
        let mut command = cluster.command("mooseng-mount");
        command.args(["-f", "-o", &option, &cluster.masters_flag()]).arg(&dir);
        let mut mount =
            Mount { dir: dir.clone(), daemon: Some(cluster.run_beside("mount", &mut command)) };
        let daemon = mount.daemon.as_mut().unwrap();
        until("the mount is refused", 10, || (!daemon.running()).then_some(()));
        assert!(
            daemon.log().contains("mooseng-cache.blocks is owned by another user"),
            "{prepare}"
        );
    }
}
