// Messages of the server that may need a person's attention. Each has an id that never changes: `journalctl MESSAGE_ID=...` finds
// it in any version, and `journalctl -x` explains it and names the remedy. The package's catalog is generated from this table.

import Advice

package struct JournalMessage: Sendable {
    /// The journal's MESSAGE_ID: a random 128-bit number, which must never be reused for another message.
    package var id: String
    /// The text of the record. It may change; only the ID is stable.
    package var text: String
    package var subject: String
    /// What happened, what it means, and what to do. `@FIELD@` stands for a field of the record.
    package var explanation: String

    package static let ready = JournalMessage(
        id: "cfd44b006a64454f8c50956807c66948", text: "ready to serve client requests",
        subject: "The member serves clients",
        explanation: """
            The member has joined its cluster and has applied all entries that were committed while it was down.

            No action is needed.
            """)

    package static let electedLeader = JournalMessage(
        id: "1b9b7e95d5cb4d358682de4e2d27bea8", text: "elected leader",
        subject: "Member @COVEY_LEADER@ was elected leader",
        explanation: """
            An election has ended; the term is @COVEY_TERM@. This is normal after a start, a failure or a planned move of
            leadership. If it happens often, the leader's disk or the network between members is too slow: search for "slow fdatasync"
            and "peer became inactive".
            """)

    package static let lostLeader = JournalMessage(
        id: "5adc568ed7704cb590d33c6ba1222620", text: "lost leader", subject: "The member has no leader",
        explanation: """
            The member had no contact with a leader for an election timeout. Writes and linearizable reads through it wait or fail
            until there is a leader. If the other members have one, this member is cut off: check the network to their peer ports.
            If no member has a leader, start enough members to restore the quorum: systemctl status covey-server@CLUSTER on each
            host.
            """)

    package static let fatalFailure = JournalMessage(
        id: "a8624ac095b34e9f8a96a626ca06da3b", text: "stopping after a fatal error",
        subject: "The member stops because it cannot store data safely",
        explanation: """
            @COVEY_ERROR@

            The member stops rather than acknowledge writes that it may lose; systemd starts it again after a pause. The other
            members continue as long as more than half of them run. Remove the cause: free some space on a full disk, or replace a
            failing disk. A restart never repairs damaged data. In that case replace the member, which then fetches all data from
            the others.
            """)

    package static let startFailed = JournalMessage(
        id: "c878364a1f9f494c9daa8e02596e514b", text: "discovery failed",
        subject: "The member cannot start",
        explanation: """
            @COVEY_ERROR@

            The configuration is /etc/covey/CLUSTER/server.yaml. The usual reasons are addresses that are already in use,
            certificates that cannot be read, and a data directory of another cluster.
            """)

    package static let foreignData = JournalMessage(
        id: "3b0d5f5f7c0d4d3f9f2c8a54e1b7c6d2", text: "the data belongs to another member",
        subject: "The data directory holds another member's data",
        explanation: """
            @COVEY_ERROR@

            Two members that run on each other's data count as voters but are unreachable, so the next failure would stop the
            cluster. This member therefore does not start, and systemd does not try again. After restoring each member's own data:
            systemctl start covey-server@CLUSTER. If the data was put here on purpose, for example from a backup, name its owner
            with expected-member-id and expected-cluster-id in /etc/covey/CLUSTER/server.yaml.
            """)

    package static let fenced = JournalMessage(
        id: "e4c1d1b9f0a8475f8f2d6b3a7c5e9d10", text: "member is fenced because it lost acknowledged data",
        subject: "The member's data is older than what it has acknowledged",
        explanation: """
            @COVEY_ERROR@

            The data directory was restored from an old copy, the machine was reset to a snapshot, or its disk lost writes. With
            this member's vote a leader could be elected that lacks acknowledged data, so it is fenced and does not vote. It
            catches up from a leader, then logs "member has caught up and is no longer fenced". Without a leader, start the other
            members: they have the missing data. If it does not recover by itself: \(Remedy.rebuild(host: "HOST")).
            """)

    package static let unfenced = JournalMessage(
        id: "0f7f3c59a6c2433f9b0e4d8c1a2b6e57", text: "member has caught up and is no longer fenced",
        subject: "The member votes again",
        explanation: """
            The member has recovered the data that it had lost, and takes part in elections as before.

            No action is needed.
            """)

    package static let invalidConfiguration = JournalMessage(
        id: "9518416f562546bb9c871be3f33c031a", text: "failed to start", subject: "The configuration is invalid",
        explanation: """
            @COVEY_ERROR@

            Nothing was changed. The configuration is /etc/covey/CLUSTER/server.yaml.
            """)

    package static let memberRemoved = JournalMessage(
        id: "9f30512ff8ad4c04acb533b433d0acc0", text: "data-dir used by this member must be removed",
        subject: "The member was removed from its cluster",
        explanation: """
            The other members have removed this one, and it cannot return with the same identity. If that was intended, move the
            data directory @COVEY_DATA_DIR@ away. To use the host again, add it as a new member with an empty directory.
            """)

    package static let hashMismatch = JournalMessage(
        id: "95bbf789796c4b33a9feefb3ca9c5c89", text: "found hash mismatch", subject: "Members hold different data",
        explanation: """
            At revision @COVEY_REVISION@ the data of this member and @COVEY_REMOTE_PEER_ID@ differs, which must never happen. Before
            anything else, take a snapshot of each member. Find out which members agree, and replace the other one. The CORRUPT
            alarm refuses writes until it is disarmed.
            """)

    package static let alarmRaised = JournalMessage(
        id: "82cb0a1453eb4a1eada6a2af606244d9", text: "raised alarm", subject: "Alarm @COVEY_ALARM@",
        explanation: """
            NOSPACE: a member's store has reached its quota. Writes that need space are refused; reads still work. Compact old
            revisions, delete what is not needed, or raise the quota, then: \(Remedy.client(.disarmAlarms)).

            CORRUPT: members hold different data; see "found hash mismatch".
            """)

    package static let slowSync = JournalMessage(
        id: "1f864de6b6274e5f9f1701904ddad520", text: "slow fdatasync", subject: "The disk is too slow",
        explanation: """
            A write to the WAL took @COVEY_TOOK@ to reach the disk of @COVEY_PATH@, or many writes in a row took about that long.
            Every write waits for the WAL: clients become slow, and a leader with such a disk hands over to a faster member. Check
            for other processes that use the disk, and for disk errors in the kernel's log. A separate disk for the member helps.
            """)

    package static let stalled = JournalMessage(
        id: "5b0c7e52a9d84f1c8e36d2f47a91c0b3", text: "the member is stalled", subject: "A disk of the member hangs or is too slow",
        explanation: """
            The member cannot keep up: @COVEY_ERROR@. Its clients wait, and its /readyz fails. The other members go on without it
            if they are a majority. Check for disk errors in the kernel's log, and for other processes that use the disk. The
            member recovers by itself when the disk does. Otherwise replace it: \(Remedy.replace(host: "OLD", with: "NEW")).
            """)

    package static let handingOver = JournalMessage(
        id: "c41f9a8d63e24b75b0a7e5d19c2f6e84", text: "handing over the leadership", subject: "The leader cannot make progress",
        explanation: """
            The leader asks a faster member to take over: @COVEY_ERROR@. Clients of the other members are served again within
            seconds. Find the cause on this host, because the cluster now depends on the others.
            """)

    package static let membershipChanged = JournalMessage(
        id: "8806770e06a548a8951d44ce5bbe3a3d", text: "applied a membership change",
        subject: "The cluster's members have changed",
        explanation: """
            @COVEY_CHANGE@

            An operator or the agent requested this. To see the current members: \(Remedy.client(.listMembers))
            """)

    package static let peerInactive = JournalMessage(
        id: "6df7ee08f2604423a6f4dda942bbee5e", text: "peer became inactive",
        subject: "Another member cannot be reached",
        explanation: """
            Member @COVEY_REMOTE_PEER_ID@ does not respond. It has stopped, or the network between the two members is down. Check it
            on its own host: systemctl status covey-server@CLUSTER. The cluster serves as long as more than half of its members run.
            """)

    package static let peerActive = JournalMessage(
        id: "6b488c07e6ac4c71ba735c379f683974", text: "peer became active",
        subject: "Another member is reachable again",
        explanation: """
            Member @COVEY_REMOTE_PEER_ID@ is connected.

            No action is needed.
            """)

    package static let stopSignal = JournalMessage(
        id: "fd76041c064646aca13ddeb6ed290021", text: "received signal; shutting down",
        subject: "The member received a signal to stop",
        explanation: """
            Signal: @COVEY_SIGNAL@. The member transfers leadership, completes in-flight calls, and exits.
            """)

    /// The server's messages, in the order of the catalog.
    package static let all: [JournalMessage] = [
        .ready, .electedLeader, .lostLeader, .fatalFailure, .startFailed, .foreignData, .fenced, .unfenced, .invalidConfiguration,
        .memberRemoved, .hashMismatch, .alarmRaised, .slowSync, .membershipChanged, .peerInactive, .peerActive, .stopSignal,
        .stalled, .handingOver,
    ]

    /// The contents of the systemd journal catalog file, from which `journalctl -x` takes its explanations.
    package static var catalog: String {
        "# Explanations for journalctl -x, written from Sources/Base/Telemetry/JournalMessages.swift: make units\n"
            + (all + agentMessages).map { message in
                "\n-- \(message.id)\nSubject: \(message.subject)\nDefined-By: covey\nSupport: man:covey(1)\n\n\(message.explanation)\n"
            }.joined()
    }
}
