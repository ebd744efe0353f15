// Renders the systemd units, which are the same on every host and for every cluster; `Units/` in the source tree holds the result.
// The instance of a template is the cluster's name. What differs between clusters is in drop-ins, see HostFileRenderer.
//
// Hardening: the server needs its directory and the network, and nothing else of the machine. Where a directive is not obvious, a
// comment says why it is there or why it is missing.

package enum UnitFiles {
    /// The path below the package's directory for units, and the text of each file.
    package static let all: [RenderedFile] = [
        RenderedFile(path: "systemd/covey-server@.service", text: server),
        RenderedFile(path: "systemd/covey-agent.service", text: agent),
        RenderedFile(path: "systemd/covey-agent@.service", text: agentInstance),
        RenderedFile(path: "systemd/covey-health@.service", text: health),
        RenderedFile(path: "systemd/covey-health@.timer", text: healthTimer),
        RenderedFile(path: "systemd/covey-backup@.service", text: backup),
        RenderedFile(path: "systemd/covey.slice", text: slice),
        RenderedFile(path: "sysusers.d/covey.conf", text: users),
        RenderedFile(path: "tmpfiles.d/covey.conf", text: directories),
        RenderedFile(path: "logind.conf.d/zz-covey.conf", text: shutdownDelay),
    ]

    static let shutdownDelay = """
        # Lets Covey's agent delay a reboot until the cluster can do without this host. The file's name sorts after that of
        # unattended-upgrades, which sets 30 seconds.
        [Login]
        InhibitDelayMaxSec=30min

        """

    package static let server = """
        # One member of a key-value cluster; the instance is the cluster's name.
        [Unit]
        Description=Key-value server, cluster %i
        Documentation=man:covey-server(8)
        # Not time-sync.target: without an NTP server, that would keep the whole cluster down after a power cut.
        Wants=network-online.target
        After=network-online.target
        # A member that cannot start is retried forever, because the cluster needs it.
        StartLimitIntervalSec=0
        AssertPathExists=/etc/covey/%i/server.yaml

        [Service]
        Type=notify
        NotifyAccess=main
        ExecStart=/usr/bin/covey server --config-file=/etc/covey/%i/server.yaml
        ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
        User=covey
        Group=covey
        Slice=covey.slice
        # In the second directory the member stores its ack watermark: see --ack-watermark-file.
        StateDirectory=covey/%i covey-watermarks/%i
        StateDirectoryMode=0700
        # For the access log, if the inventory enables it.
        LogsDirectory=covey/%i
        LogsDirectoryMode=0700
        UMask=0077
        # The server reports READY once it serves clients. After a long absence it has to catch up first.
        TimeoutStartSec=infinity
        TimeoutStopSec=90
        # `on-failure` would leave the process down after a stray SIGTERM or SIGINT.
        Restart=always
        RestartSec=5
        # A member that was removed from its cluster exits with 0, even before it is ready, and must stay down. A member whose data
        # belongs to another member exits with 78; only a person can correct that.
        RestartPreventExitStatus=0 78
        # A member whose event loop hangs keeps its clients waiting, so the watchdog restarts it.
        WatchdogSec=60
        TimeoutAbortSec=10
        OOMScoreAdjust=-900
        CPUWeight=1000
        IOWeight=1000
        LimitCORE=0

        \(hardening)
        RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
        ProcSubset=pid
        SystemCallFilter=@system-service
        SystemCallFilter=~@privileged @resources

        [Install]
        WantedBy=multi-user.target

        """

    static let agent = """
        # The agent reconciles this host with the inventory of its cluster.
        [Unit]
        Description=Covey cluster agent
        Documentation=man:covey-agent(8)
        Wants=network-online.target
        After=network-online.target
        StartLimitIntervalSec=0

        [Service]
        Type=notify
        NotifyAccess=main
        ExecStart=/usr/bin/covey agent
        ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
        # The agent runs as root because it starts units and creates files for the server's user. It keeps only three of root's
        # capabilities: to change the owner of files, to read and move that user's data, and to change file modes.
        User=root
        # Servers have units of their own, so they keep running when the agent ends or is replaced.
        KillMode=process
        # Keeps the shutdown inhibitor while the agent restarts.
        FileDescriptorStoreMax=1
        Slice=covey.slice
        StateDirectory=covey-agent
        StateDirectoryMode=0700
        UMask=0022
        WatchdogSec=60
        # `on-failure` would leave the process down after a stray SIGTERM or SIGINT.
        Restart=always
        RestartSec=5
        OOMScoreAdjust=-500
        # The agent's work can wait; the member's clients cannot.
        Nice=5
        CPUWeight=50
        IOWeight=50
        MemoryMax=256M
        LimitCORE=0
        # Swift's threads request priorities that the filter below refuses, and would log that each time.
        Environment=LIBDISPATCH_LOG=NO

        \(hardening)
        # The inventory may put the data anywhere, and the agent creates, quarantines and restores it there.
        ProtectSystem=full
        ReadWritePaths=/etc/covey -/etc/systemd/system -/etc/tmpfiles.d
        CapabilityBoundingSet=CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER
        RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
        SystemCallFilter=@system-service
        SystemCallFilter=~@privileged @resources
        SystemCallFilter=@chown

        [Install]
        WantedBy=multi-user.target

        """

    static let agentInstance =
        "# For a further cluster on this host; the instance is the cluster's spec.instance.\n"
        + agent.replacing("covey agent\n", with: "covey agent --instance=%i\n").replacing("cluster agent\n", with: "cluster agent %i\n")

    static let health = """
        # This unit fails while the cluster is not healthy, so that monitoring of failed units notices. The agent starts it when its
        # verdict changes, and the timer notices an agent that has stopped.
        [Unit]
        Description=Health of cluster %i
        Documentation=man:covey-status(1)
        StartLimitIntervalSec=0
        ConditionPathExists=/etc/covey/%i/cluster.yaml

        [Service]
        Type=oneshot
        ExecStart=/usr/bin/covey status --quiet /etc/covey/%i/cluster.yaml
        # A check that passes leaves nothing in the journal.
        SyslogLevel=warning
        LogLevelMax=notice
        User=covey
        Group=covey
        Slice=covey.slice
        UMask=0077
        TimeoutStartSec=30
        LimitCORE=0
        Nice=5
        CPUWeight=50
        MemoryMax=128M
        Environment=LIBDISPATCH_LOG=NO

        \(hardening)
        RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
        ProcSubset=pid
        SystemCallFilter=@system-service
        SystemCallFilter=~@privileged @resources

        """

    static let healthTimer = """
        [Unit]
        Description=Check the health of cluster %i
        Documentation=man:covey-status(1)

        [Timer]
        OnActiveSec=60
        OnUnitActiveSec=30
        # Keeps the hosts from all checking in the same second.
        RandomizedDelaySec=5
        AccuracySec=1

        [Install]
        WantedBy=timers.target

        """

    static let backup = """
        # Takes the backups of one cluster on the elected host, and stands by on the others. The agent starts and enables it.
        [Unit]
        Description=Backups of cluster %i
        Documentation=man:covey-backup(1)
        Wants=network-online.target
        After=network-online.target covey-server@%i.service
        StartLimitIntervalSec=0
        ConditionPathExists=/etc/covey/%i/cluster.yaml

        [Service]
        Type=exec
        ExecStart=/usr/bin/covey backup-worker %i
        ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
        User=covey
        Group=covey
        Slice=covey.slice
        # The directory for snapshot copies and test restores.
        StateDirectory=covey-backup/%i
        StateDirectoryMode=0700
        UMask=0077
        TimeoutStopSec=30
        Restart=on-failure
        RestartSec=10
        OOMScoreAdjust=500
        # Clients and members come first.
        Nice=10
        CPUWeight=10
        IOWeight=10
        LimitCORE=0
        Environment=LIBDISPATCH_LOG=NO

        \(hardening)
        # Backups may go to any directory that belongs to this user.
        ProtectSystem=full
        RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
        ProcSubset=pid
        SystemCallFilter=@system-service
        SystemCallFilter=~@privileged @resources

        [Install]
        WantedBy=multi-user.target

        """

    /// `covey connect` writes this unit on an application's host.
    package static func connector(of application: String, user: String, binary: String, directory: String) -> String {
        """
        # The local endpoint and the credential of one application. Running covey connect again replaces this file.
        [Unit]
        Description=Covey connector of \(application)
        Documentation=man:covey-connect(1)
        # Applications are ordered after this target. So they stop first, and can release their locks at a shutdown.
        Before=network.target
        Wants=network.target
        StartLimitIntervalSec=0

        [Service]
        Type=notify
        ExecStart=\(binary) connect --serve --directory=\(directory)
        User=\(user)
        ReadWritePaths=\(directory)
        Restart=always
        RestartSec=1
        WatchdogSec=30
        OOMScoreAdjust=-900
        LimitCORE=0
        Environment=LIBDISPATCH_LOG=NO

        # Without RemoveIPC, because the user may be that of a database.
        \(hardening.replacing("RemoveIPC=yes\n", with: ""))
        RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
        SystemCallFilter=@system-service

        [Install]
        WantedBy=multi-user.target

        """
    }

    static let slice = """
        # All of Covey's services. They take priority over other processes when CPU time or disk bandwidth is short.
        [Unit]
        Description=Key-value clusters
        Before=slices.target

        [Slice]
        CPUWeight=500
        IOWeight=500

        """

    static let users = """
        # The server runs as this user, which owns the data but cannot change the agent's files.
        u covey - "Covey server" /var/lib/covey

        """

    static let directories = """
        d /etc/covey 0750 root covey -
        d /var/lib/covey 0711 root root -
        d /var/lib/covey-agent 0700 root root -
        d /var/lib/covey-backup 0711 root root -
        # The releases. Where /opt is read-only, they are kept in /var/lib/covey.
        d- /opt/covey 0755 root root -
        d- /opt/covey/libexec 0755 root root -

        """

    private static let hardening = """
        NoNewPrivileges=yes
        CapabilityBoundingSet=
        AmbientCapabilities=
        ProtectSystem=strict
        ProtectHome=yes
        PrivateTmp=yes
        PrivateDevices=yes
        DevicePolicy=closed
        ProtectHostname=yes
        ProtectClock=yes
        ProtectKernelTunables=yes
        ProtectKernelModules=yes
        ProtectKernelLogs=yes
        ProtectControlGroups=yes
        ProtectProc=invisible
        RestrictNamespaces=yes
        RestrictRealtime=yes
        RestrictSUIDSGID=yes
        LockPersonality=yes
        MemoryDenyWriteExecute=yes
        RemoveIPC=yes
        SystemCallArchitectures=native
        SystemCallErrorNumber=EPERM
        """
}
