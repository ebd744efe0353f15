// The overview that `covey --help` prints, and the examples in each command's help. Tests check that both cover every command.

enum Help {
    static let overview = """
        covey: an etcd-compatible server, its tools, and the agent that runs it

        Create a cluster:
          up            run a cluster on this machine
          init          print a starter inventory
          apply         install the hosts, and create or change the cluster
          inventory     check, compare, fetch and render inventories
          adopt         take over a running etcd cluster, without restarting it
          migrate       migrate the members from etcd to Covey, or back
          context       list and select your clusters

        Check health:
          status          show the members and their health
          doctor          diagnose problems and show how to repair them
          top             show the members' load, live
          ui              show the status page in a browser
          support-bundle  gather what a bug report needs

        Use the data:
          ctl           read and write keys, with the commands of etcdctl
          who           show who last changed a key
          connect       connect an application on this host to the cluster
          env           print how etcdctl or an application reaches the cluster
          kubeadm       configure a Kubernetes control plane to use the cluster

        Change the cluster:
          member        add, remove, replace and rebuild members
          host          enroll, check, drain, reboot and evict hosts
          restart       restart the members one by one
          upgrade       upgrade members and agents one by one
          release       sign releases, and roll back or finalize an upgrade
          op            list, resume, abort, pause and audit operations
          decommission  shut down the cluster for good

        Back up and recover:
          backup        take, list, read and verify backups
          restore       restore the cluster, or some keys, from a backup
          recover       recover from quorum loss
          quarantine    list and restore data that was set aside
          kit           export and import the recovery kit
          util          work on snapshots and data directories, like etcdutl

        Manage access:
          certs         issue, renew and verify certificates, and rotate CAs
          operator      let other people manage the cluster

        Run single parts:
          agent         run or install the agent on this host
          server        run a member, with the flags of etcd

        About Covey:
          help          show a command's help and examples
          man           print manual pages
          completion    print completion for bash, zsh or fish
          version       print the version

        Examples:
          covey up
          covey init --user admin 10.0.0.11 10.0.0.12 10.0.0.13 > cluster.yaml
          covey apply
          covey help member replace

        Commands find their cluster through -f, --context or ./cluster.yaml; see
        covey help context. Invoked as etcd, etcdctl or etcdutl, the binary behaves
        like that tool.
        """

    static func printExamples(of command: String) {
        let lines = examples.filter { $0.split(separator: " ").first == command[...] }
        if !lines.isEmpty { print("\nExamples:" + lines.map { "\n  covey " + $0 }.joined()) }
    }

    static let examples = """
        up
        up cluster.yaml --status-page off
        init --user admin 10.0.0.11 10.0.0.12 10.0.0.13 > cluster.yaml
        init --name staging --jump me@bastion.example 10.1.0.11 > staging.yaml
        apply
        apply --dry-run
        apply --save-plan plan.json
        apply --plan plan.json
        apply --context staging --yes
        adopt https://10.0.0.11:2379 --cacert ca.crt --cert me.crt --key me.key
        migrate --to covey --dry-run
        context ls
        context use staging
        context add staging.yaml
        context rm staging
        status
        status --watch
        status --context staging -o json
        doctor
        inventory scrape-config > prometheus.yml
        support-bundle --output-file report.json
        top --keys
        ui
        op audit --last 20
        op audit --verify
        who /registry/secrets/default/token
        connect shop 10.0.0.11 --kind patroni --user postgres
        connect shop --remove
        env > etcdctl.env
        env --application shop
        kubeadm --output-dir pki > etcd.yaml
        kubeadm restore monday.db --members cp1=https://10.0.0.11:2380
        member ls
        member add kv4 kv5
        member remove kv4 kv5
        member replace kv2 kv4
        member rebuild kv2
        member move-leader --to kv3
        restart
        restart kv2
        upgrade --canary 10m
        release rollback
        release finalize
        op ls
        op show
        op resume
        op abort
        op pause --reason "storage maintenance"
        op unpause
        decommission
        decommission --uninstall
        backup now
        backup ls
        backup get latest --key /app/config -i key.txt
        backup verify latest -i key.txt
        backup rehearse -i key.txt
        backup pin latest
        backup unpin 918204
        backup prune --dry-run
        restore --at 2026-12-18T14:03:20Z -i key.txt --dry-run
        restore snapshot.db --prefix /app/
        recover plan
        recover apply recovery-main.json
        quarantine ls
        quarantine restore kv2 ENTRY
        kit export --to age1... --output-file main.age
        kit import main.age -i key.txt
        certs ls
        certs issue patroni
        certs revoke patroni
        certs renew kv2
        certs repair kv2
        certs verify
        certs rotate-ca peer
        certs clients
        certs cas
        certs distribute-cas
        operator request alice > alice.request
        operator add alice.request > alice.grant
        operator add --full bob.request > bob.grant
        operator accept alice.grant
        operator ls
        operator revoke alice
        host drain kv2
        host reboot kv2
        host evict kv3
        release key releases
        release sign ./covey --key releases.key
        release verify ./covey --key releases.pub
        release ls
        inventory plan
        inventory plan --explain spec.storage.quota
        inventory pull
        inventory validate cluster.yaml
        inventory schema > inventory.schema.json
        inventory render --output-dir rendered
        host enroll kv2
        host enroll --token
        host preflight
        agent --inventory off
        agent install
        agent uninstall
        agent join --server ops:2376 --host kv1 --token - --ca-pin sha256:...
        agent release
        ctl put greeting hello
        ctl get --prefix /app/
        ctl endpoint health
        ctl du /registry/ --depth 3
        ctl quota set /app/ 1GiB
        ctl quota ls
        util snapshot status snapshot.db
        util snapshot restore snapshot.db --data-dir restored
        server --data-dir data
        server --config-file etcd.yaml
        man covey-apply | man -l -
        completion bash > ~/.local/share/bash-completion/completions/covey
        version -o json
        """.split(separator: "\n").map(String.init)
}
