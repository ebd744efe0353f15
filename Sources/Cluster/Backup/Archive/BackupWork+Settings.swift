// The settings of the process that takes a cluster's backups.

import BackupModel
import CoveyClient
import Inventory

extension BackupWork {
    package struct Settings: Sendable {
        package var cluster: String
        package var order: BackupOrder
        /// The name of this host, which is also the name of its member.
        package var host: String
        /// The addresses at which members answer clients.
        package var endpoints: [String]
        package var tls: ClientConfiguration.TLS?
        /// For clusters with users.
        package var login: ClientConfiguration.Credentials?
        /// A folder on this host for copies and trials, which nobody else may use.
        package var folder: String
        /// The path of `covey`.
        package var program: String
        package var programVersion: String
        package var inventoryDigest: String
        package var inventoryGeneration: Int64
        /// Returns the files besides the data that a new operator needs. This is called for each backup, because they change over
        /// time.
        package var operatorFiles: @Sendable () -> [BundledFile] = { [] }
        /// How many bytes must stay free on the disk.
        package var bytesFree: Int64 = 1 << 30

        package init(
            cluster: String, order: BackupOrder, host: String, endpoints: [String], tls: ClientConfiguration.TLS?,
            folder: String, program: String, programVersion: String, inventoryDigest: String, inventoryGeneration: Int64
        ) {
            self.cluster = cluster
            self.order = order
            self.host = host
            self.endpoints = endpoints
            self.tls = tls
            self.folder = folder
            self.program = program
            self.programVersion = programVersion
            self.inventoryDigest = inventoryDigest
            self.inventoryGeneration = inventoryGeneration
        }
    }
}
