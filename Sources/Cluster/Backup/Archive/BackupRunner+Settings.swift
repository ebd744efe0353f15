// The settings of the process that takes a cluster's backups.

import BackupModel
import CoveyClient
import Inventory

extension BackupRunner {
    package struct Settings: Sendable {
        package var cluster: String
        package var uid: String
        package var credentials: BackupCredentials
        package var backup: BackupSettings
        /// The name of this host, which is also the name of its member.
        package var host: String
        /// The members' client URLs.
        package var endpoints: [String]
        package var tls: ClientConfiguration.TLS?
        /// Credentials, if the cluster has authentication enabled.
        package var login: ClientConfiguration.Credentials?
        /// A private directory on this host for snapshot copies and test restores.
        package var directory: String
        /// The path of `covey`.
        package var binary: String
        package var coveyVersion: String
        package var inventoryDigest: String
        package var inventoryGeneration: Int64
        /// Returns the files other than the data that are needed to rebuild the cluster. Called for each backup, because they change.
        package var operatorFiles: @Sendable () -> [OperatorBundleFile] = { [] }
        /// Returns the signed cluster record.
        package var signedRecord: @Sendable () throws -> [UInt8] = { [] }
        /// Decodes that; nil unless it describes the timeline with this cluster ID.
        package var record: @Sendable ([UInt8], UInt64) throws -> LocalRecord? = { _, _ in nil }
        /// Returns when the timeline with this cluster ID began, and where it has branched off.
        package var origin: @Sendable (UInt64) -> (started: BackupTimestamp, branch: BackupManifest.Branch?)? = { _ in nil }
        /// Reads the clocks of these hosts' members. Those that do not respond are missing.
        package var clocks: @Sendable ([String]) async -> ClockComparison.Offsets = { _ in [:] }
        /// Returns whether these settings have been replaced, so that the next backup is left to the next process.
        package var isOutdated: @Sendable () -> Bool = { false }
        /// How many bytes must stay free on the disk.
        package var bytesFree: Int64 = 1 << 30

        package init(
            cluster: String, uid: String, _ credentials: BackupCredentials, backupSettings: BackupSettings, host: String,
            endpoints: [String], tls: ClientConfiguration.TLS?,
            directory: String, binary: String, coveyVersion: String, inventoryDigest: String, inventoryGeneration: Int64
        ) {
            (self.cluster, self.uid, self.credentials) = (cluster, uid, credentials)
            self.backup = backupSettings
            self.host = host
            self.endpoints = endpoints
            self.tls = tls
            self.directory = directory
            self.binary = binary
            self.coveyVersion = coveyVersion
            self.inventoryDigest = inventoryDigest
            self.inventoryGeneration = inventoryGeneration
        }
    }
}
