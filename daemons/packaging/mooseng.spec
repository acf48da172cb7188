# `build rpm` defines `tree`, the files to pack, and `release_version`.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global units mooseng-master.service mooseng-chunkserver.service mooseng-s3.service mooseng-ui.service

Name: mooseng
Version: %{release_version}
Release: 1
Summary: Distributed POSIX filesystem
License: Apache-2.0
Requires(post): /usr/bin/systemd-sysusers
Recommends: fuse3

%description
MooseNG is a distributed POSIX filesystem. Masters replicate the metadata,
chunkservers store file data with replication or erasure coding, and
applications access it through a FUSE mount. This package contains both
daemons, the FUSE client and the administration tool.

%install
cp -a %{tree}/. %{buildroot}
cp %{tree}/usr/share/mooseng/mooseng.toml %{buildroot}/etc/mooseng

%post
systemd-sysusers mooseng.conf
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi
if [ "$1" != 1 ]; then
    LC_ALL=C.UTF-8 findmnt --types fuse.mooseng --list --noheadings --output MAJ:MIN,FSROOT,TARGET | awk '$2 == "/" && !seen[$1]++' |
        while read -r _ _ dir; do mooseng-mount --upgrade "$dir" || true; done
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --no-reload disable mooseng-backup.timer %{units} || :
    if [ -d /run/systemd/system ]; then systemctl stop mooseng-backup.timer 'mooseng-keep@*' 'mooseng-send@*' 'mooseng-verify@*' 'mooseng-prune@*' %{units} || :; fi
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" != 0 ]; then systemctl try-restart %{units} || :; fi
fi

%files
%dir /etc/mooseng
%config(noreplace) /etc/mooseng/mooseng.toml
/usr/bin/*
/usr/sbin/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/mooseng
%license /usr/share/licenses/mooseng
%doc /usr/share/doc/mooseng
%doc /usr/share/man/man?/*
