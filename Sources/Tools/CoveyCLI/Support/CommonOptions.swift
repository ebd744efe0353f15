// Options that several commands take.

import CLI
import IO
import Inventory
import Operations

enum CommonOptions {
    static let file = Option("file", .text, default: "cluster.yaml", shorthand: "f", "The inventory file.")
    static let state = Option(
        "state-dir", .text, default: stateDirectory,
        "Directory with the CAs and your operator certificates. Can also be set with COVEY_STATE_DIR.")
    static let standard = [file, state]

    static let soak = Option("soak", .duration, default: "30s", "How long to wait after each member.")
    static let lifetime = Option("lifetime", .text, default: "1y", "How long the certificate is valid, such as 12h, 30d or 1y.")
    static let yes = Option("yes", .bool, "Accept the losses that the plan shows, without a prompt.")
    static let keepBackupKeys = Option("keep-backup-keys", .bool, "The backup keys are known to be safe, and may decrypt the new CAs.")
    static let keepLeases = Option("keep-leases", .bool, "Keep the leased keys, although a lock may then return to a former holder.")
    static let exclude = Option("exclude", .list, "Hosts that are neither contacted nor believed, such as a compromised one.")
    static let overrides = [
        Option("override", .list, "Safety checks to skip at your own risk: ALARM, BACKUP, CAUGHTUP, CERT, CLOCK, DISK, QUORUM, VERSION."),
        Option("reason", .text, "Reason for the override, recorded with the operation."),
    ]
    static let catchUpTimeout = Option(
        "catch-up-timeout", .duration, default: "30m0s",
        "How long a new member may take to catch up before it is removed again. Each GiB of the store adds 128 seconds.")
    /// The options of commands that remove members.
    static let memberRemoval =
        [
            Option("accept-even", .bool, "Accept an even number of voters."),
            Option("dry-run", .bool, "Show the plan and change nothing."),
            yes,
        ] + overrides
    /// The options of commands that change members.
    static let membership = memberRemoval + [catchUpTimeout]

    static let localFile = Option("file", .text, shorthand: "f", "The inventory, if it is not given as an argument.")

    /// Holds the clusters of `covey up`, and the operator's CAs and certificates.
    static let stateDirectory = ".covey"
    /// For commands whose first argument is the inventory, which may also be given with `--file`.
    static let inventory = "[INVENTORY]"

    static func lifetimeSeconds(_ text: String) throws(OperationError) -> Int64 {
        guard let lifetime = DurationText.parse(text), lifetime >= GoDuration.second else {
            throw OperationError(.usage, text: "--lifetime must be a duration of at least a second, such as 12h, 30d or 1y")
        }
        return lifetime / GoDuration.second
    }
}
