// The journal catalog entries for the agent's messages. The agent logs each message by its ID, so the texts may change freely.

import Advice

extension JournalMessage {
    // The journal replaces these with the fields of an entry.
    private static let member = "@COVEY_MEMBER@"
    private static let operation = "@COVEY_OP@"

    package static let agentMessages: [JournalMessage] = [
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a10", text: "agent: step done",
            subject: "Step @COVEY_STEP@ of operation @COVEY_OP@ completed",
            explanation: """
                The agent on @COVEY_MEMBER@ completed a step of an operation on cluster @COVEY_CLUSTER@.

                No action is needed. To list the operation's steps: \(Remedy.show(.operation(operation)))
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a11", text: "agent: step failed",
            subject: "Step @COVEY_STEP@ of operation @COVEY_OP@ failed",
            explanation: """
                The agent on @COVEY_MEMBER@ failed to run a step for cluster @COVEY_CLUSTER@; the message gives the cause.

                Fix the cause, then resume: \(Remedy.resume(operation: operation)). To abort instead: \(Remedy.abort(operation: operation))
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a12", text: "agent: server start refused",
            subject: "The agent refused to start the server of cluster @COVEY_CLUSTER@",
            explanation: """
                The data on @COVEY_MEMBER@ does not match the cluster record. Starting an existing member with an empty data
                directory, or with another member's data, could corrupt the cluster.

                Put the correct data back, or rebuild the member from the others: \(Remedy.rebuild(host: member))
                """),
        JournalMessage(
            id: "c2f1a9d47be04b6e8a35d90e6f7b1c48", text: "agent: records recovered",
            subject: "The agent's record of cluster @COVEY_CLUSTER@ was missing and was restored",
            explanation: """
                Files in /var/lib/covey-agent on @COVEY_MEMBER@ were deleted. The agent restored the cluster record from the copy
                in its configuration directory, and fetches any newer one from the other hosts. The member was not affected.

                No action is needed. This host's audit log starts over; those of the other hosts are complete.
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a13", text: "agent: ready",
            subject: "The agent is ready",
            explanation: """
                The agent on @COVEY_MEMBER@ is accepting requests.

                No action is needed.
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a15", text: "agent: units reloaded",
            subject: "The agent reloaded the systemd units of cluster @COVEY_CLUSTER@",
            explanation: """
                A file of the member's unit on @COVEY_MEMBER@ had changed since systemd last loaded it. Either an agent exited between
                writing the file and reloading systemd, or the unit was edited manually. The member's next start uses the unit on disk.

                No action is needed. To see the unit: systemctl cat covey-server@CLUSTER
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a16", text: "agent: leader moved",
            subject: "Leadership transfer requested in cluster @COVEY_CLUSTER@ because the leader's disk is slow",
            explanation: """
                The member on @COVEY_MEMBER@ was the leader, and its fsync latency exceeded 2.5 times storage.maxFsyncP99, which delays
                every write. The message names the member chosen as the new leader, whose disk is fast enough.

                Find out why the disk of @COVEY_MEMBER@ is slow: \(Remedy.show(.diagnosis)).
                To disable these transfers: policy.leaderOffSlowDisk: false
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a17", text: "agent: finding",
            subject: "Cluster @COVEY_CLUSTER@ is @COVEY_LEVEL@ because of the finding @COVEY_CODE@",
            explanation: """
                The agent on @COVEY_MEMBER@ has observed this since @COVEY_SINCE@, and logs another entry when it ends.

                Consequences: @COVEY_CONSEQUENCES@

                Remedy: @COVEY_REMEDY@

                Commands that name no host are run on an operator's machine. To see all findings: \(Remedy.show(.status))
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a19", text: "agent: finding ended",
            subject: "The finding @COVEY_CODE@ of cluster @COVEY_CLUSTER@ has ended",
            explanation: """
                The agent on @COVEY_MEMBER@ had observed it since @COVEY_SINCE@. If its cause has only changed, the next entry names the
                new one.

                To see the remaining findings: \(Remedy.show(.status))
                """),
        JournalMessage(
            id: "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a18", text: "agent: drift",
            subject: "Drift from the inventory of cluster @COVEY_CLUSTER@ was detected or resolved on @COVEY_MEMBER@",
            explanation: """
                A file that Covey manages, the member's unit, or its certificates were changed outside Covey. The message gives the
                details.

                To preview the repair: \(Remedy.apply) --dry-run. To repair it: \(Remedy.apply), which restarts the member only if its
                running settings differ. Put overrides for this host in /etc/covey/@COVEY_CLUSTER@/server.d/
                """),
        JournalMessage(
            id: "6f0c2f4f1d5b4f0e9a7c3b8d2e1f4a61", text: "agent: cluster recreated",
            subject: "Cluster @COVEY_CLUSTER@ was recreated while @COVEY_MEMBER@ was offline",
            explanation: """
                A signed record shows that an operator recovered the cluster from another member or restored a backup. The member on
                @COVEY_MEMBER@ belongs to the old cluster, and a majority of such members would serve the old data again. Its server was
                therefore stopped and masked. Its data is still there.

                To quarantine the old data and rejoin @COVEY_MEMBER@ to the cluster: \(Remedy.apply)
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c01", text: "agent: inventory file refused",
            subject: "The inventory file on @COVEY_MEMBER@ is invalid",
            explanation: """
                The message gives the file, line and column. No host is changed until the file is fixed, because all hosts must have the
                same inventory.

                To check a file before you deploy it: \(Remedy.show(.inventoryProblems("FILE")))
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c02", text: "agent: reconciliation",
            subject: "Reconciliation status of the agent on @COVEY_MEMBER@",
            explanation: """
                When all hosts in the inventory file have the same file, the first of them reconciles the cluster with it, using the
                same plan, safety checks and steps as \(Remedy.apply). Until then, the message shows which host differs or what failed.

                To see the current state: \(Remedy.show(.status)). To list what was done: \(Remedy.show(.audit(operation: nil)))
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c03", text: "agent: reconciliation needs an operator",
            subject: "The agent on @COVEY_MEMBER@ is waiting for an operator",
            explanation: """
                The inventory file requires a change that agents do not make on their own: it is irreversible, conflicts with another
                generation, or needs a CA that no host has. Nothing was changed.

                The message gives the next step. Usually, run \(Remedy.apply) with the same inventory on the operator's machine.
                """),
        JournalMessage(
            id: "5e1d70c94b3a4d1f8c26a0f7e9b31c04", text: "agent: self-healing",
            subject: "The agent on @COVEY_MEMBER@ is maintaining cluster @COVEY_CLUSTER@",
            explanation: """
                Agents replace dead members, reclaim space, move the leadership and coordinate reboots, as far as the inventory allows.
                The message says what was done, or what the agent is waiting for. Failures are retried.
                See: \(Remedy.show(.status)), \(Remedy.show(.audit(operation: nil))).
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a201", text: "agent: certificates are expiring",
            subject: "Certificates of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ are about to expire, or are valid again",
            explanation: """
                The agent reports a certificate from when it is due for renewal until it is renewed, with higher priority in the last
                tenth of its lifetime.

                To list all certificates: \(Remedy.show(.certificates)). To renew them: \(Remedy.renewCertificates(host: member)).
                If they have expired: \(Remedy.repairCertificates(host: member)).
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a202", text: "agent: certificates renewed",
            subject: "Certificates of cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@ were renewed",
            explanation: """
                The agent generated new keys, obtained certificates for them, and verified that the member serves the new certificates.

                No action is needed.
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a203", text: "agent: certificates not renewed",
            subject: "Certificate renewal failed for cluster @COVEY_CLUSTER@ on @COVEY_MEMBER@",
            explanation: """
                The message gives the cause. The old certificates remain in use, and the agent retries every few minutes.

                To renew them from an operator's machine, and give the host new intermediate CAs: \(Remedy.renewCertificates(host: member))
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a205", text: "agent: agent certificate is expiring",
            subject: "The agent certificate on @COVEY_MEMBER@ is about to expire, or is valid again",
            explanation: """
                This certificate identifies the agent to operators and to other agents. Members keep running without it, but once it has
                expired the host cannot be managed. It lasts as long as the agent CA.

                To replace the CA before it expires: \(Remedy.rotateCA(role: "agent"))
                """),
        JournalMessage(
            id: "b1f4d6a07c3e4f52a9c81e0d35f7a206", text: "agent: agent certificate renewed",
            subject: "The agent certificate on @COVEY_MEMBER@ was renewed",
            explanation: """
                An operator issued a certificate for a new key, and the agent verified that its own port serves it.

                No action is needed.
                """),
    ]
}
