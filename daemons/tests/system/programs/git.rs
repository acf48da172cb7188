//! git, which replaces files by rename and link, maps its packs, and compares times to find
//! changes.

use super::Use;

#[test]
fn git_commits_packs_and_clones() {
    let works = r#"
        export GIT_AUTHOR_DATE='2020-01-01 00:00 +0000' GIT_COMMITTER_DATE='2020-01-01 00:00 +0000'
        git init -q -b main --template= first; cd first
        git config user.name test; git config user.email test@localhost
        for n in 1 2 3; do
            head -c ${n}0000 "$NOISE" > data; echo $n >> log
            git add -A; git commit -qm "version $n"
        done
        git gc -q; git clone -q --template= . ../second
        echo 9 > log; git status --short"#;
    let looks = r#"
        git -C first status --short
        cd second; git fsck --strict; git log --format='%H %s'; git status --short"#;
    Use { name: "git", probe: "git --version", works, looks }.compare();
}
