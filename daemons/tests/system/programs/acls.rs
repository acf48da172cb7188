//! Programs that set, copy and depend on POSIX ACLs.

use super::Use;

/// The tests act as other users, and need a local filesystem with ACLs.
const PROBE: &str = "test $UID = 0 && rsync --version && f=$(mktemp) && setfacl -m u:1:r $f; done=$?; rm -f $f; exit $done";

#[test]
fn acls_are_inherited_copied_and_obeyed() {
    let works = r#"
        as() { setpriv --reuid $1 --regid $1 --groups $2 sh -c "$3" 2> /dev/null || echo "$1 may not $3"; }
        chmod 755 .; umask 077
        mkdir tree; chmod 711 tree
        setfacl -m u:1000:rwx,g:2000:rx,d:u:1001:rw,d:g:2000:rwx,d:o::- tree
        as 1000 1000 'echo one > tree/file; mkdir tree/dir; mkfifo tree/pipe; ln -s file tree/link'
        for user in '1001 1001' '1002 2000' '1003 1003'; do
            as $user 'echo more >> tree/file; touch tree/dir/new; touch tree/own'
        done
        as 1000 1000 'chmod g-w tree/file'
        as 1001 1001 'echo masked >> tree/file'
        as 1001 1001 'setfacl -b tree/file'
        touch setgid plain; chown 1000:3000 setgid; chmod 2755 setgid
        as 1000 1000 'setfacl -m u:1001:r setgid'
        setfacl -m u:1001:r plain; setfacl -b plain
        mkdir bare; setfacl -dm o::r bare; touch bare/file; setfacl -k bare; touch bare/masked
        cp -a tree copied; rsync -aAX tree/ synced/; rsync -niaAXc tree/ synced/
        mkdir untarred; tar --acls -cf - tree | tar --acls -C untarred -xf -"#;
    let looks =
        "find . | sort | xargs getfacl -nP; find . | sort | xargs stat -c '%n %a'; cat tree/file";
    if let Some(said) = (Use { name: "acl", probe: PROBE, works, looks }).compare() {
        assert!(said.contains("1001 may not echo masked") && said.contains("#effective"), "{said}");
    }
}
