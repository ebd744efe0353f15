// Options that several commands take.

import CLI
import Operations

enum Options {
    static let file = Option("file", .text, default: "cluster.yaml", shorthand: "f", "The inventory.")
    static let state = Option(
        "state-dir", .text, default: stateFolder,
        "Folder with the certificate authorities and your operator identity. COVEY_STATE_DIR sets it, too.")
    static let usual = [file, state]

    static let soak = Option("soak", .duration, default: "30s", "How long to wait after each member.")
    static let confirmPlan = Option(
        "confirm-plan", .text, "The hash of a plan that needs confirmation because it puts the member data of hosts at risk.")
    static let overrides = [
        Option("override", .list, "Gates to skip on your own responsibility: ALARM, BACKUP, CAUGHTUP, CERT, CLOCK, DISK, QUORUM, VERSION."),
        Option("reason", .text, "The reason, recorded with the operation."),
    ]
    static let budget = Option(
        "budget", .duration, default: "30m0s", "How long a new member may take to catch up before it is removed again.")
    /// The options of commands that remove members.
    static let leaving =
        [
            Option("attest-dead", .list, "Hosts that you declare dead: they are off and will stay off. Recorded in the audit log."),
            Option("accept-even", .bool, "Accept an even number of voters."),
            Option("dry-run", .bool, "Show the plan and change nothing."),
            confirmPlan,
        ] + overrides
    /// The options of commands that change members.
    static let membership = leaving + [budget]

    // MARK: Of clusters on this machine

    static let localFile = Option("file", .text, shorthand: "f", "The inventory, if it is not given as an argument.")
    static let localState = Option("state-dir", .text, default: stateFolder, "Folder that holds local clusters.")

    /// The folder in which `covey up` keeps clusters, and an operator's machine its identities.
    static let stateFolder = ".covey"
    /// For commands whose first argument is the inventory, which may also be given with `--file`.
    static let inventory = "[INVENTORY]"
}
