// The messages that agents write to the journal. Agents send them with their ids, so nothing is looked up by text.

extension JournalMessage {
    package static let ofAgents: [JournalMessage] = [
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a10", text: "agent: step done",
            subject: "Step @COVEY_STEP@ of operation @COVEY_OP@ was done",
            explanation: """
                The agent of @COVEY_MEMBER@ carried out a step that an operator ordered for cluster @COVEY_CLUSTER@.

                Nothing needs to be done. All steps of the operation: covey op show @COVEY_OP@
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a11", text: "agent: step failed",
            subject: "Step @COVEY_STEP@ of operation @COVEY_OP@ failed",
            explanation: """
                The agent of @COVEY_MEMBER@ could not carry out a step for cluster @COVEY_CLUSTER@; the message says why.

                When the cause is removed, continue: covey op resume @COVEY_OP@. To give it up: covey op abort @COVEY_OP@
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a12", text: "agent: identity guard",
            subject: "The server of cluster @COVEY_CLUSTER@ is not started here",
            explanation: """
                The data on @COVEY_MEMBER@ is not what the ledger says this member has. Starting an old member with an empty or foreign
                folder would damage the cluster, so the agent refuses.

                Put the right data back, or let the member fetch all data from the others: covey member rebuild @COVEY_MEMBER@
                """),
        JournalMessage(
            id: "c2f1a9d47be04b6e8a35d90e6f7b1c48", text: "agent: records recovered",
            subject: "The agent's record of cluster @COVEY_CLUSTER@ was missing and was restored",
            explanation: """
                Files below /var/lib/covey-agent on @COVEY_MEMBER@ were removed. The member was not touched. The record was restored
                from the configuration with which its server runs.

                Other hosts may have a newer record: covey apply copies it to this one. The step journal and the audit log of this host
                start anew; those of the other hosts are complete.
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a13", text: "agent: ready",
            subject: "The agent is ready",
            explanation: """
                The agent of @COVEY_MEMBER@ answers the operator's commands.

                Nothing needs to be done.
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a14", text: "agent: health changed",
            subject: "The health of the member of cluster @COVEY_CLUSTER@ has changed",
            explanation: """
                The member on @COVEY_MEMBER@ reports a different health than before.

                The whole cluster: covey status; what to do about it: covey doctor
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a15", text: "agent: units read",
            subject: "systemd was asked to read the units of cluster @COVEY_CLUSTER@ again",
            explanation: """
                A file of the member's unit on @COVEY_MEMBER@ was newer than the version that systemd had read. Either an agent ended
                between writing the file and telling systemd, or somebody changed the unit by hand. The next start of the member uses
                the unit as it is on the disk.

                Nothing needs to be done. To see the unit: systemctl cat covey-server@CLUSTER
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a16", text: "agent: leader moved",
            subject: "The leader of cluster @COVEY_CLUSTER@ was asked to hand over, because its disk is slow",
            explanation: """
                The member on @COVEY_MEMBER@ led, and every write waited for its disk, which takes longer than the inventory allows (two
                and a half times storage.maxFsyncP99). The message names the member that should lead instead; its disk is fast enough.

                Find out what keeps the disk of @COVEY_MEMBER@ busy: covey doctor. To switch this off: policy.leaderOffSlowDisk: false
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a17", text: "agent: trouble of a host",
            subject: "The member of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ is in danger, or is not any more",
            explanation: """
                The disk with the member's data is full, its data folder is gone, or its server keeps crashing. The message says which,
                and what to do. The member may still serve, because a running server keeps using files that have been deleted.

                The whole cluster: covey status. Covey never deletes data.
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a18", text: "agent: host differs",
            subject: "@COVEY_MEMBER@ differs from the inventory of cluster @COVEY_CLUSTER@, or no longer does",
            explanation: """
                Somebody changed a file that Covey writes, the member's unit, or its certificates. The message says what.

                To see what would be done about it: covey apply --dry-run. To correct it: covey apply, which restarts the member only if
                it runs with other settings. Settings that should stay on this host alone belong in /etc/covey/@COVEY_CLUSTER@/server.d/
                """),
        JournalMessage(
            id: "6f0c2f4f1d5b4f0e9a7c3b8d2e1f4a61", text: "agent: succeeded",
            subject: "Cluster @COVEY_CLUSTER@ was recreated while @COVEY_MEMBER@ was away",
            explanation: """
                An operator recovered the cluster from another member or restored a backup, and signed that. The member on
                @COVEY_MEMBER@ belongs to the old cluster, and enough of such members would start serving the old data again. Its server
                was therefore stopped and masked. Its data is still there.

                covey apply sets the old data aside and brings @COVEY_MEMBER@ back.
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c01", text: "agent: inventory file refused",
            subject: "The inventory file on @COVEY_MEMBER@ cannot be used",
            explanation: """
                The message names the file, line and column. Nothing was changed on any host, and nothing will be until the file is
                correct, because all hosts must have the same one.

                Check a file before you put it there: covey validate FILE
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c02", text: "agent: convergence",
            subject: "What the agent of @COVEY_MEMBER@ does about the inventory file on its host",
            explanation: """
                When every host that the file names has the same file, the first of them changes the cluster to match it, with the plan,
                gates and steps of covey apply. Until then the message says which host differs, or what failed.

                To see the present state: covey status. The steps of the last operation: covey op show
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c03", text: "agent: convergence needs an operator",
            subject: "The agent of @COVEY_MEMBER@ waits for an operator",
            explanation: """
                The inventory file on the hosts asks for something that agents do not do by themselves: a change that cannot be undone,
                a change that contradicts another generation, or one that needs an authority that is not here. Nothing was changed.

                The message says what to do. On the operator's machine, with the same inventory: covey apply
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a201", text: "agent: age of certificates",
            subject: "Certificates of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ are about to expire, or are valid again",
            explanation: """
                The agent reports a certificate from the time when it is due until it is renewed, with higher priority in the last tenth
                of its lifetime.

                To see all certificates: covey certs ls. To renew them: covey certs renew @COVEY_MEMBER@; if they have expired: covey
                certs repair @COVEY_MEMBER@. For automatic renewal, name holders in the inventory: spec.tls.peerCA.key.holders and
                spec.tls.clientCA.key.holders.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a202", text: "agent: certificates renewed",
            subject: "Certificates of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ were renewed",
            explanation: """
                The agent made new keys, had them certified, and checked that the member's ports show the new certificates.

                Nothing needs to be done.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a203", text: "agent: certificates not renewed",
            subject: "Certificates of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ were not renewed",
            explanation: """
                The message says why. The old certificates remain in use, and the agent tries again every few minutes.

                If a holder has no authority: covey ca distribute. To renew by hand: covey certs renew @COVEY_MEMBER@
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a204", text: "agent: certificates issued",
            subject: "Certificates of @COVEY_MEMBER@ were issued for cluster @COVEY_CLUSTER@",
            explanation: """
                This host holds an authority of the cluster, and another host's agent asked it for certificates.

                Nothing needs to be done.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a205", text: "agent: age of its identity",
            subject: "The identity of the agent of @COVEY_MEMBER@ is about to expire, or is valid again",
            explanation: """
                This certificate identifies the agent to operators and to other agents. Members keep running without it, but once it has
                expired nobody can send orders to the host.

                While it is valid: covey certs renew @COVEY_MEMBER@. When it has expired: covey enroll @COVEY_MEMBER@, or covey enroll
                --token @COVEY_MEMBER@. For automatic renewal, name holders in the inventory.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a206", text: "agent: identity renewed",
            subject: "The agent of @COVEY_MEMBER@ has a new identity",
            explanation: """
                The agent made a new key, had it certified, and checked that its own port shows the new certificate.

                Nothing needs to be done.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a207", text: "agent: identity not renewed",
            subject: "The agent of @COVEY_MEMBER@ did not get a new identity",
            explanation: """
                The message says why. The old identity remains in use, and the agent tries again every few minutes.

                If a holder has no authority: covey ca distribute. To renew by hand: covey certs renew @COVEY_MEMBER@
                """),
    ]
}
