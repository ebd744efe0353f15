# Units/package/build prepares the files, and defines covey_version and covey_tree.
%global __os_install_post %{nil}
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _binary_payload w6.xzdio
# Two builds of one commit are identical.
%global _buildhost covey
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: covey
Version: %{covey_version}
Release: 1
Summary: etcd-compatible key-value server with tools and a cluster agent
License: Apache-2.0
Requires: systemd >= 247
Recommends: libcurl

%description
Covey is a strongly consistent key-value store that speaks the protocols of
etcd v3, with the tools and the agent to run clusters of it under systemd.
Installing it starts nothing: a cluster is made from an inventory.

%install
cp -a %{covey_tree}/usr %{buildroot}/
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%post
systemd-sysusers covey.conf
systemd-tmpfiles --create covey.conf
if [ -d /run/systemd/system ]; then
    journalctl --update-catalog || true
    systemctl daemon-reload || true
    # Members keep the old binary until a rolling restart. The agent and the backup worker serve no clients.
    systemctl try-restart covey-agent.service 'covey-agent@*.service' || true
    systemctl try-restart --no-block 'covey-backup@*.service' || true
fi

%preun
# Removal stops Covey's services, the agent first; an upgrade stops nothing. The data stays.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop covey-agent.service 'covey-agent@*.service' 'covey-health@*.timer' 'covey-health@*.service' \
        'covey-backup@*.service' || true
    systemctl stop 'covey-server@*.service' || true
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
/usr/bin/covey
/usr/lib/covey
/usr/lib/systemd/system/*
/usr/lib/systemd/catalog/*
/usr/lib/systemd/logind.conf.d/*
/usr/lib/sysusers.d/*
/usr/lib/tmpfiles.d/*
/usr/share/covey
/usr/share/bash-completion/completions/*
/usr/share/zsh/site-functions/*
/usr/share/fish/vendor_completions.d/*
%doc /usr/share/doc/covey
%doc /usr/share/man/man*/*
