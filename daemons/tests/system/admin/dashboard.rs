//! The dashboard: who gets its data, and what a browser shows.

use super::browser::Browser;
use super::{Dashboard, get, get_with};
use crate::common::cluster::{Cluster, Options};
use crate::common::{TempDir, free_ports, need_fuse, noise, one_line, text, turn, until};
use crate::programs::is_installed;
use base64::Engine;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const LAPTOP: u32 = 1366;
const PHONE: u32 = 375;
/// A name without spaces that runs a script if it is taken as markup.
const MARKUP: &str = "<img\tsrc=x\tonerror=alert(1)>";
const PAGES: [&str; 7] = ["overview", "servers", "load", "mounts", "volumes", "risk", "events"];
const PATHS: [&str; 7] =
    ["/", "/page.js", "/state", "/samples", "/samples/1", "/volumes", "/at-risk"];

fn options(masters: usize, chunkservers: usize) -> Options {
    let quick = Options::new(masters, chunkservers).limit("check_period_ms", 200);
    quick.limit("server_heartbeat_ms", 200).limit("server_suspect_ms", 1500)
}

fn basic(login: &str) -> String {
    format!("Authorization: Basic {}\r\n", base64::prelude::BASE64_STANDARD.encode(login))
}

/// The texts in the rows of the table with this title.
fn rows(browser: &mut Browser, title: &str) -> Vec<Vec<String>> {
    let found = browser.eval(&format!(
        "[...document.querySelectorAll('[data-id=\"{title}\"] tbody tr')]
            .map(row => [...row.cells].map(cell => cell.textContent))"
    ));
    serde_json::from_value(found).unwrap()
}

fn column(browser: &mut Browser, title: &str, index: usize) -> Vec<String> {
    rows(browser, title).into_iter().map(|mut row| row.swap_remove(index)).collect()
}

fn show(browser: &mut Browser, page: &str) {
    let link = format!("nav a[href='#{page}']");
    browser.click(&link);
    until(&format!("the page {page} is drawn"), 90, || {
        let is_current =
            browser.eval(&format!("!!document.querySelector(\"{link}[aria-current]\")"));
        (is_current == true && !browser.text().contains("Loading")).then_some(())
    });
}

/// At both widths each page fits the screen, shows no missing value as a word of JavaScript, and
/// has made no element from a name.
fn check_all_pages(browser: &mut Browser) {
    for width in [PHONE, LAPTOP] {
        browser.resize(width);
        for page in PAGES {
            show(browser, page);
            let shown = browser.text();
            let overflow = browser.eval("document.documentElement.scrollWidth - innerWidth");
            assert!(overflow.as_i64().unwrap() <= 0, "{page} is wider than {width}");
            for word in ["undefined", "NaN", "null", "[object"] {
                assert!(!shown.contains(word), "{page}: {shown}");
            }
            assert_eq!(browser.eval("document.querySelectorAll('img').length"), 0, "{page}");
        }
    }
}

#[test]
fn without_a_password_requests_need_the_secret_and_a_local_host_name() {
    let _turn = turn();
    let cluster = Cluster::start("pages", options(1, 2));
    let dashboard = Dashboard::start(&cluster);
    let code = |host: &str, path: &str| get(&dashboard.address, host, path).unwrap().0;

    let local = [dashboard.address.as_str(), "localhost:8080", "[::1]"];
    assert_eq!(local.map(|host| code(host, &dashboard.path)), [200; 3]);
    let foreign = ["example.test", "localhost.example.test:80", ""];
    assert_eq!(foreign.map(|host| code(host, &dashboard.path)), [421; 3]);
    let wrong = format!("/{}/state", "0".repeat(32));
    assert_eq!(["/", "/state", "//state", &wrong].map(|path| code("localhost", path)), [403; 4]);

    cluster.admin("volume create /<b>\"");
    assert_eq!(dashboard.json("volumes")["volumes"][0]["path"], "/<b>\"");
    until("the leader has committed a sample", 30, || {
        dashboard.json("samples")[0]["time"].as_u64()
    });
}

#[test]
fn the_service_gives_nothing_away_without_the_current_password() {
    let _turn = turn();
    let mut cluster = Cluster::start("service", options(1, 2));
    let file = cluster.temp.path().join("password");
    let credential = cluster.temp.path().join("dashboard.credential");
    cluster.admin(&format!("ca reader dashboard --out {}", credential.display()));
    let flags = format!(
        "--credential {} --password-file {} --listen 127.0.0.1:{}",
        credential.display(),
        file.display(),
        free_ports(1)
    );

    // The service starts during an outage, and reports it.
    cluster.kill_all();
    let dashboard = Dashboard::start_with(&cluster, &flags);
    let password = fs::read_to_string(&file).unwrap().trim().to_owned();
    let login = basic(&format!("anyone:{password}"));
    let ask = |path: &str, header: &str| {
        get_with(&dashboard.address, "dashboard.example.test", path, header).unwrap()
    };
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(ask("/state", &login).0, 502);

    cluster.start_all();
    let longer = basic(&format!("anyone:{password}x"));
    let refusal = ask("/", "").1;
    for path in PATHS {
        until(path, 10, || (ask(path, &login).0 == 200).then_some(()));
        for wrong in ["", &basic("anyone:"), &basic(&password), &longer, "Authorization: x\r\n"] {
            assert_eq!(ask(path, wrong), (401, refusal.clone()), "{path} {wrong}");
        }
    }

    fs::write(&file, "another: pässword\r\n").unwrap();
    assert_eq!(ask("/state", &login).0, 401);
    assert_eq!(ask("/state", &basic(":another: pässword")).0, 200);
    fs::write(&file, "").unwrap();
    assert_eq!(ask("/state", &basic(":")).0, 500);
}

#[test]
fn the_service_follows_the_masters_while_no_browser_is_open() {
    let _turn = turn();
    let mut cluster = Cluster::start("following", options(1, 2));
    let dir = cluster.temp.path().to_owned();
    let credential = dir.join("dashboard.credential");
    cluster.admin(&format!("ca reader dashboard --out {}", credential.display()));
    let mut command = cluster.command("mooseng");
    let listen = format!("127.0.0.1:{}", free_ports(1));
    command.arg("--credential").arg(&credential).args(["ui", "--listen", &listen]);
    command.arg("--password-file").arg(dir.join("password"));
    command.args(["--masters", &cluster.masters_flag()]);
    let _dashboard = cluster.run_beside("ui", &mut command);
    let password = until("it listens", 30, || {
        get(&listen, "any", "/")?;
        fs::read_to_string(dir.join("password")).ok()
    });

    // The only master is replaced by one at another address.
    let address = format!("127.0.0.1:{}", free_ports(2));
    let mut command = cluster.command("mooseng-master");
    command.arg("--data").arg(dir.join("successor")).args(["--listen", &address]);
    command.arg("--join").arg(cluster.masters_flag());
    let _successor = cluster.run_beside("successor", &mut command);
    cluster.add_master(&address);
    until("the credential lists the new master", 60, || {
        let (_, found) = mooseng_process::credentials::load(&credential).ok()?;
        found.roster().addresses().contains(&address).then_some(())
    });
    cluster.admin("master remove m1");
    cluster.masters[0] = None;

    let login = basic(&format!(":{}", password.trim()));
    until("the dashboard shows the new leader", 60, || {
        let (_, body) = get_with(&listen, "any", "/state", &login)?;
        (serde_json::from_str::<Value>(&body).ok()?["status"]["leader"] == 2).then_some(())
    });
}

#[test]
fn the_service_refuses_to_expose_its_password() {
    let temp = TempDir::new("exposed");
    let file = temp.path().join("password");
    let refusal = |flags: &[&str]| {
        let start = ["--masters", "127.0.0.1:1", "ui", "--password-file", file.to_str().unwrap()];
        one_line("mooseng", &[&start, flags].concat(), 2)
    };
    assert!(refusal(&["--listen", "0.0.0.0:0"]).contains("--allow-http"));

    fs::write(&file, "short\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(refusal(&["--port", "0"]).contains("chmod 600"));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(refusal(&["--port", "0"]).contains("at least 12 characters"));
}

#[test]
fn the_service_speaks_https_and_reloads_its_certificate() {
    if !is_installed("curl and openssl", "curl --version && openssl version") {
        return;
    }
    let _turn = turn();
    let cluster = Cluster::start("https", options(1, 2));
    let dir = cluster.temp.path();
    let shell =
        |line: &str| Command::new("sh").args(["-c", line]).current_dir(dir).output().unwrap();
    let certify = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ui \
                   -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";
    assert!(shell(certify).status.success());

    let at = dir.display();
    let flags =
        format!("--port 0 --password-file {at}/password --cert {at}/cert.pem --key {at}/key.pem");
    let dashboard = Dashboard::start_with(&cluster, &flags);
    let fetch = format!(
        "curl -sS --noproxy '*' --cacert cert.pem -u \"me:$(cat password)\" https://{}/state",
        dashboard.address
    );
    let has_data = || text(&shell(&fetch).stdout).contains("\"verdict\"");
    assert!(has_data());

    assert!(shell(certify).status.success());
    assert!(!has_data(), "the old certificate is still in use");
    dashboard.daemon.signal(Signal::HUP);
    until("the new certificate is in use", 30, || has_data().then_some(()));
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_browser_shows_a_healthy_and_a_degraded_cluster() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("browser", options(3, 2).limit("server_dead_ms", 3000));
    let Some(mut browser) = Browser::start(&cluster.temp.dir("profile")) else { return };
    let mount = cluster.mount("mount");
    cluster.admin(&format!("volume create /{MARKUP}"));
    cluster.admin(&format!("quota /{MARKUP} --bytes 1M"));
    fs::write(mount.path(&format!("{MARKUP}/file")), noise(1, 768 << 10)).unwrap();
    fs::File::open(mount.path(&format!("{MARKUP}/file"))).unwrap().sync_all().unwrap();

    let file = cluster.temp.path().join("password");
    let flags = format!("--port 0 --password-file {}", file.display());
    let dashboard = Dashboard::start_with(&cluster, &flags);
    let password = fs::read_to_string(&file).unwrap();
    browser.open(&format!("http://me:{}@{}/", password.trim(), dashboard.address));
    browser.wait_for_text("2 of 2 replicas");
    check_all_pages(&mut browser);
    check_used_space(&mut browser, &cluster.status());
    check_sorting_and_searching(&mut browser);
    check_charts(&mut browser);

    // The next leader has never heard from the dead chunkserver.
    mount.unmount();
    let leader = cluster.leader();
    cluster.chunkservers[0] = None;
    cluster.masters[leader] = None;
    show(&mut browser, "overview");
    browser.wait_for_text("1 of 2 replicas");
    assert_eq!(rows(&mut browser, "Chunks by redundancy")[0][3], "no redundancy left");
    assert_ne!(browser.eval("document.getElementById('health').className"), "ok");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    assert!(column(&mut browser, "Masters", 3).contains(&"unreachable".to_owned()));
    assert_eq!(column(&mut browser, "Masters", 1), [&*host; 3]);
    show(&mut browser, "servers");
    browser.wait_for_text("unreachable, dead");
    assert_eq!(column(&mut browser, "Chunkservers", 1), [&*host; 2]);
    check_all_pages(&mut browser);
    show(&mut browser, "risk");
    assert_eq!(column(&mut browser, "Files without redundancy", 0), [format!("/{MARKUP}/file")]);

    // Neither outage leaves old figures on the page.
    cluster.kill_all();
    browser.wait_for_text("The state of the cluster is unknown");
    assert_eq!(browser.eval("document.title"), "Critical – MooseNG");
    drop(dashboard);
    browser.wait_for_text("cannot reach the dashboard server");
    assert_eq!(browser.eval("document.title"), "Unknown – MooseNG");
    assert_eq!(browser.eval("document.querySelector('main').innerText"), "");
}

/// The bars of quotas and of disks both grow with the used space.
fn check_used_space(browser: &mut Browser, status: &Value) {
    let bar = |browser: &mut Browser, title: &str| {
        let value = format!("document.querySelector('[data-id={title}] meter').value");
        browser.eval(&value).as_f64().unwrap()
    };
    show(browser, "volumes");
    assert!(column(browser, "Volumes", 1).contains(&format!("/{MARKUP}")));
    assert!((bar(browser, "Volumes") - 0.75).abs() < 0.01);

    show(browser, "servers");
    let disk = &status["servers"][0]["disks"][0];
    let free = disk["free_bytes"].as_f64().unwrap() / disk["total_bytes"].as_f64().unwrap();
    // Other tests write to the same disk.
    assert!((bar(browser, "Disks") - (1.0 - free)).abs() < 0.1);
}

fn check_sorting_and_searching(browser: &mut Browser) {
    show(browser, "servers");
    browser.click("[data-id='Chunkservers/Server']");
    assert_eq!(column(browser, "Chunkservers", 0), ["s1", "s2"]);
    browser.click("[data-id='Chunkservers/Server']");
    assert_eq!(column(browser, "Chunkservers", 0), ["s2", "s1"]);

    let address = column(browser, "Chunkservers", 5).swap_remove(1);
    browser.type_into("#search", &address);
    assert_eq!(column(browser, "Chunkservers", 0), ["s1"]);

    // A refresh keeps the search, its focus and the order.
    let updated =
        |browser: &mut Browser| browser.eval("document.querySelector('footer').innerText");
    let before = updated(browser);
    until("the page is refreshed", 60, || (updated(browser) != before).then_some(()));
    assert_eq!(column(browser, "Chunkservers", 0), ["s1"]);
    assert_eq!(browser.eval("document.activeElement.id"), "search");
    assert_eq!(browser.eval("document.querySelector('[aria-sort]').ariaSort"), "descending");
}

fn check_charts(browser: &mut Browser) {
    show(browser, "overview");
    let count = |browser: &mut Browser, selector: &str| {
        browser.eval(&format!("document.querySelectorAll('{selector}').length")).as_u64().unwrap()
    };
    until("a chart has a sample", 90, || (count(browser, ".plot") > 0).then_some(()));
    assert!(count(browser, ".y-axis span") >= 3 && count(browser, ".x-axis span") >= 1);

    let tooltip = "document.querySelector('.tooltip:not([hidden])')?.innerText";
    assert_eq!(browser.eval(tooltip), json!(null));
    let values = until("a tooltip appears", 30, || {
        browser.hover(".charts > :last-child .plot");
        browser.eval(tooltip).as_str().map(str::to_owned)
    });
    assert!(values.contains("used ") && values.contains("capacity "), "{values}");

    show(browser, "servers");
    browser.click("[data-id=s2]");
    browser.wait_for_text("Disk space of s2");
}
