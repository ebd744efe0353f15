// Defects that the operations simulator must find, to show that its checks work (ADR 47). Each is planted in the production code, between
// `#if PLANTED_DEFECTS` and `#endif`. Only the simulator's build defines that condition.

#if PLANTED_DEFECTS
    import Synchronization

    package enum PlantedDefect: String, CaseIterable, Sendable {
        /// A host serves requests for another cluster of the same name.
        case sharedIdentity
        /// A record is accepted without a valid signature.
        case unsignedRecords
        /// A host can claim any lock epoch, up to 2^64-1.
        case unsignedEpochs
        /// A coordinator that has lost the lock can still act.
        case noFencing
        /// A ballot is promised before that is durable.
        case unsyncedPromise
        /// Data that cannot be read counts as absent.
        case unreadableIsAbsent
        /// The lock needs every host, even one with a full disk.
        case lockNeedsAllHosts
        /// Members are probed without a client certificate.
        case probeWithoutIdentity
        /// The members' revocation lists lack the intermediate CAs of a removed host.
        case revokeLeavesOnly
        /// An outdated inventory is applied.
        case staleInventory
        /// A member that the operator cannot reach counts as down.
        case unreachableIsDown
        /// The health report ignores a stopped operation.
        case ignoreStoppedOperation
        /// Losses are not shown to the operator.
        case noConfirmation
        /// The advice on quorum loss does not mention a recovery.
        case noRecoveryAdvice
        /// The health report ignores that the cluster has fewer voters than its inventory.
        case ignoreMissingVoters
        /// Only the operator's machine renews certificates.
        case noRenewal
        /// A host renews its certificates without comparing its clock with the others'.
        case renewalTrustsClock
        /// A host gets certificates from a new CA before the others trust it.
        case reissueWithoutTrust
        /// The data of a former member is deleted.
        case deleteInsteadOfQuarantine
        /// Adoption copies what a host reports into the inventory, without checking it.
        case unquotedAdoption
        /// Hosts sign a replacement that another one proposes, without having seen the member dead.
        case replaceOnOneVote
        /// A reboot waits for nothing.
        case uncoordinatedReboots
        /// A host judges the cluster by its members, and assumes that the other hosts are like itself.
        case hostsSeeOnlyMembers
        /// A host that was deleted from the inventory keeps its intermediate CAs.
        case discardedHostsKeepTrust
        /// One host can introduce a record that is signed with an expired key.
        case expiredKeysDecide
        /// A machine that has never seen the record follows one that a revoked operator has signed.
        case unseenRevocations
        /// The record of a cluster that was restored onto other hosts stops the original's members.
        case copyEndsOriginal
        /// An unchanged inventory file takes a replacement back.
        case fileUndoesReplacement
        /// A new member runs whatever its host has installed.
        case joinOnOwnPackage
        /// A grant works although the record does not list it.
        case unlistedOperators
        /// A machine is trusted because it has the name of a host and a certificate from the agent CA.
        case unlistedAgents
        /// Nothing reports that a rollback of all hosts has undone a revocation.
        case rollbackUndoesRevocations
        /// After a rollback of all hosts, an operator's machine imposes its later record, which retires members that serve.
        case storedRecordOverridesHosts

        private static let planted = Mutex<PlantedDefect?>(nil)

        /// Nil for the code as it ships.
        package static func plant(_ defect: PlantedDefect?) { planted.withLock { $0 = defect } }

        package var isPlanted: Bool { Self.planted.withLock { $0 == self } }
    }
#endif
