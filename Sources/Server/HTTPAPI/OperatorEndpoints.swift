// Endpoints on the client port that only operators and agents may call. They have a verified certificate with the common name `root`, the
// same name that authenticates a client as root.

import HTTP1
import JSON
import Linux
import Primitives
import Replica
import Transport

package final class OperatorEndpoints: ClientCertificateObserver {
    package static let prefix = "/covey/"

    private var clients: ClientCertificateTracker
    private let now: () -> Int64
    /// Returns the storage format, after upgrading it to `raisedTo` if that is not nil. Set once the member exists.
    package var format: (_ raisedTo: Int?) -> Result<DataFormatVersions, StorageFormatError> = { _ in
        .failure(StorageFormatError(description: "the member has no data yet"))
    }

    /// Without authentication every client administers the cluster, so it may also finalize an upgrade and list the clients. The agents
    /// of an adopted cluster need that, because their certificates have other names.
    package var isAuthEnabled: () -> Bool = { true }

    /// Whether --client-cert-auth is on. Without it, no certificate is root's.
    package var certificatesNameUsers = true

    /// Per-client load since the previous call. Set as soon as clients are served.
    package var load: () -> (nanoseconds: UInt64, clients: [ClientTrafficStats]) = { (0, []) }

    /// Makes all clients reconnect, which shows the certificates that they would use from now on.
    package var dismissClients: () -> Void = {}

    package struct StorageFormatError: Error, Equatable, CustomStringConvertible {
        package var description: String
        package init(description: String) { self.description = description }
    }

    package init(now: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }) {
        self.now = now
        clients = ClientCertificateTracker(since: now())
    }

    // MARK: Client certificates

    package func began(_ certificate: VerifiedClientCertificate, from address: String) -> Int {
        clients.began(certificate, from: PeerIdentity.host(of: address), at: now())
    }

    package func ended(_ number: Int) { clients.ended(number, at: now()) }

    package func usedGateway(_ commonName: String) { clients.usedGateway(commonName) }

    package var counts: [String: (recent: Int, open: Int)] { clients.counts(at: now()) }

    // MARK: Requests

    package func serve(_ request: HTTPRequest, _ peer: PeerIdentity) -> PlainHTTPResponse {
        let isOpen = ["/covey/storage-format", "/covey/clients"].contains(request.path) && !isAuthEnabled()
        guard isOpen || certificatesNameUsers && peer.isTLS && peer.commonName == "root" else {
            return .text(403, "this endpoint requires a client certificate with the common name root, and --client-cert-auth\n")
        }
        switch (request.method, request.path) {
        case ("GET", "/covey/clients"): return .json(clients.json(at: now(), for: peer.host).text() + "\n")
        case ("GET", "/covey/load"): return .json(Self.json(load()).text() + "\n")
        case ("GET", "/covey/storage-format"): return formatResponse(format(nil))
        case ("POST", "/covey/storage-format"):
            // Invalid JSON gets the same error as a missing number.
            guard let wanted = (try? JSONValue(parsing: request.body))?["format"]?.int64, let number = Int(exactly: wanted) else {
                return .text(400, "want {\"format\": NUMBER}\n")
            }
            return formatResponse(format(number))
        case ("POST", "/covey/reconnect"):
            dismissClients()
            return .json("{}\n")
        case (_, "/covey/clients"), (_, "/covey/load"), (_, "/covey/reconnect"), (_, "/covey/storage-format"): return .methodNotAllowed()
        default: return .notFound
        }
    }

    private static func json(_ load: (nanoseconds: UInt64, clients: [ClientTrafficStats])) -> JSONValue {
        let clients = load.clients.map { client in
            JSONValue.object([
                .init("name", .string(client.name)), .init("address", .string(client.host)),
                .init("connections", .number(client.connections)), .init("calls", .number(client.calls)),
                .init("receivedBytes", .number(client.receivedBytes)), .init("sentBytes", .number(client.sentBytes)),
            ])
        }
        return .object([.init("nanoseconds", .number(load.nanoseconds)), .init("clients", .array(clients))])
    }

    private func formatResponse(_ result: Result<DataFormatVersions, StorageFormatError>) -> PlainHTTPResponse {
        switch result {
        case .failure(let refusal): .text(409, "\(refusal)\n")
        case .success(let format): .json("{\"format\":\(format.current),\"newest\":\(format.newest)}\n")
        }
    }
}

/// The format version of the member's data directory.
package struct DataFormatVersions: Sendable, Equatable {
    /// The current format, and the newest one that this release can write.
    package var current: Int
    package var newest: Int

    package init(current: Int, newest: Int) { (self.current, self.newest) = (current, newest) }
}
