// Defects of earlier designs, planted between the production code and its interfaces to show that the simulator finds them.

enum PlantedDefect: String, CaseIterable {
    /// Clusters with the same name share their CAs, and hosts do not check the UID.
    case sharedIdentity = "shared-identity"
    /// A record is believed whoever has signed it.
    case unsignedRecords = "unsigned-records"
    /// A host can claim any lock epoch, up to 2^64-1.
    case unsignedEpochs = "unsigned-epochs"
    /// A coordinator that has lost the lock can still act.
    case noFencing = "no-fencing"
    /// Files that cannot be read count as absent.
    case unreadableIsAbsent = "unreadable-is-absent"
    /// The lock needs every host, even one with a full disk.
    case lockNeedsAllHosts = "lock-needs-all-hosts"
    /// Members are probed in a way that fails when authentication is on.
    case probeWithoutIdentity = "probe-without-identity"
    /// Only the leaf certificates of a removed host are revoked.
    case revokeLeavesOnly = "revoke-leaves-only"
    /// An outdated inventory is applied.
    case staleInventory = "stale-inventory"
    /// A member that the operator cannot reach counts as down.
    case unreachableIsDown = "unreachable-is-down"
    /// The health report ignores a stopped operation.
    case ignoreStoppedOperation = "ignore-stopped-operation"
    /// Losses are not shown to the operator.
    case noConfirmation = "no-confirmation"
    /// The advice on quorum loss does not mention a recovery.
    case noRecoveryAdvice = "no-recovery-advice"
    /// A host that has moved cannot be enrolled at its new address.
    case fixedAddresses = "fixed-addresses"
    /// The health report ignores that the cluster has fewer voters than its inventory.
    case ignoreMissingVoters = "ignore-missing-voters"
    /// Only the operator's machine renews certificates.
    case noRenewal = "no-renewal"
    /// A host renews its certificates without comparing its clock with the others'.
    case renewalTrustsClock = "renewal-trusts-clock"
    /// Adoption copies what a host reports into the inventory, without quoting it.
    case unquotedAdoption = "unquoted-adoption"
    /// Hosts sign a replacement that another one proposes, without having seen the member dead.
    case replaceOnOneVote = "replace-on-one-vote"
    /// A reboot waits for nothing.
    case uncoordinatedReboots = "uncoordinated-reboots"

    /// Whether only an `UnattendedYear` can find it.
    var needsSelfHealing: Bool { self == .replaceOnOneVote || self == .uncoordinatedReboots }
}
