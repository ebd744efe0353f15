// Options that several commands take.

import CLI
import Operations

enum CommonOptions {
    static let file = Option("file", .text, default: "cluster.yaml", shorthand: "f", "The inventory file.")
    static let state = Option(
        "state-dir", .text, default: stateDirectory,
        "Directory with the CAs and your operator certificates. Can also be set with COVEY_STATE_DIR.")
    static let standard = [file, state]

    static let soak = Option("soak", .duration, default: "30s", "How long to wait after each member.")
    static let confirmPlan = Option(
        "confirm-plan", .text, "Confirm a plan that puts member data at risk, by giving its hash.")
    static let overrides = [
        Option("override", .list, "Safety checks to skip at your own risk: ALARM, BACKUP, CAUGHTUP, CERT, CLOCK, DISK, QUORUM, VERSION."),
        Option("reason", .text, "Reason for the override, recorded with the operation."),
    ]
    static let catchUpTimeout = Option(
        "catch-up-timeout", .duration, default: "30m0s", "How long a new member may take to catch up before it is removed again.")
    /// The options of commands that remove members.
    static let memberRemoval =
        [
            Option("attest-dead", .list, "Hosts that you declare dead: they are off and will stay off. Recorded in the audit log."),
            Option("accept-even", .bool, "Accept an even number of voters."),
            Option("dry-run", .bool, "Show the plan and change nothing."),
            confirmPlan,
        ] + overrides
    /// The options of commands that change members.
    static let membership = memberRemoval + [catchUpTimeout]

    // MARK: Of clusters on this machine

    static let localFile = Option("file", .text, shorthand: "f", "The inventory, if it is not given as an argument.")
    static let localState = Option("state-dir", .text, default: stateDirectory, "Directory that holds local clusters.")

    /// The folder in which `covey up` keeps clusters, and an operator's machine its identities.
    static let stateDirectory = ".covey"
    /// For commands whose first argument is the inventory, which may also be given with `--file`.
    static let inventory = "[INVENTORY]"
}
