// Compares the CAs and the inventory of a recovery kit with the cluster's last record, before a restore gives them to new hosts.

import Advice
import Crypto
import IO
import Inventory
import Operations
import Primitives
import Rules

struct OutdatedKitCheck {
    let command: ClusterCommand
    let record: ClusterRecord

    static let advice =
        "this machine's CAs seem outdated. In an empty directory, import a newer recovery kit: "
        + Remedy.importRecoveryKit().command(file: Remedy.defaultFile)
    /// The user's edits of a file with this name are deliberate.
    private static let suffix = "-latest.yaml"
    /// Older values of these would delete backups, or give somebody access. The plan lists the other differences.
    private static let guardedSections = ["spec.backup.", "spec.auth.", "spec.tls."]

    /// Routine rotations have been installed by now, so a CA that the record has replaced was compromised.
    func checkCAs(otherwise option: String) throws {
        guard ClusterCAs.areOnThisMachine(command.directory) else { return }
        for role in CARole.issuedByCovey(command.inventory) where role.settings(command.inventory).files == nil {
            guard record.successor(of: try CAStore(command.directory.pki, CAKind(role)).current.pem, role.rawValue) != nil else { continue }
            throw OperationError(
                .refused,
                text: "the \(role.rawValue) CA was replaced after a compromise, so \(Self.advice)\n"
                    + "Only if there is none, have a new CA created by adding: \(option)")
        }
    }

    /// For hosts without a record. `stored` is the newest one in the targets, which may have been down or abandoned since.
    static func checkInventory(_ command: ClusterCommand, stored: ClusterRecord?) throws(OperationError) {
        let ofKit = try command.directory.recordOfKit()?.content
        let isKitNewer = ofKit.map { stored?.order(relativeTo: $0) ?? .older == .older } == true
        guard let record = isKitNewer ? ofKit : stored else { return }
        do { try Self(command: command, record: record).checkInventory() } catch { throw OperationError(error) }
    }

    private func checkInventory() throws {
        let path = command.file.path
        let reverted = record.settings(revertedBy: command.inventory).filter { Self.guardedSections.contains(where: $0.hasPrefix) }
        guard !reverted.isEmpty, !path.hasSuffix(Self.suffix) else { return }
        let latest = (path.hasSuffix(".yaml") ? String(path.dropLast(5)) : path) + Self.suffix
        if try !PKIFileSystem.local.exists(latest) {
            let document = try record.inventory.withoutLocalSettings.with(command.inventory.ssh).withUID(record.uid)
            try PKIFileSystem.local.write(Array(document.text.utf8), to: latest, mode: 0o644)
        }
        throw OperationError(
            .refused,
            text:
                "OUTDATED: \(path) would undo changes of \(reverted.joined(separator: ", ")).\nThe inventory that was last in effect is in "
                + "\(latest). Enter the hosts there, and repeat the command with that file")
    }
}
