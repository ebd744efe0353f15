// Asks the agents that hold an authority, one after the other, for certificates of this host.

import AgentAPI
import Certificates
import CoveyClient
import GRPC
import Host
import Inventory
import Operations
import Planner
import Protobuf

struct CertificateIssuerClient: Sendable {
    let directories: AgentPaths
    let host: String

    enum Failure: Error, CustomStringConvertible {
        case waiting(String)
        case failed(String)

        var description: String {
            switch self {
            case .waiting(let text), .failed(let text): text
            }
        }
    }

    /// If a holder does not answer or cannot issue, the next one is asked. If it is another host's turn, this waits.
    func requestCertificates(_ request: RenewalRequest, _ requests: [AgentPB.SigningRequestFile]) async throws(Failure)
        -> AgentPB.IssueCertificatesResponse
    {
        var issued = AgentPB.IssueCertificatesResponse()
        for role in CARole.allCases {
            let own = requests.filter { CertificateKind(rawValue: $0.name)?.ca == role }
            if own.isEmpty { continue }
            let names = role.settings(request.inventory).issuers
            let response = try await requestCertificates(request.issuerHosts.filter { names.contains($0.name) }, request.cluster, own)
            issued.certificates += response.certificates
            issued.caBundles += response.caBundles
        }
        return issued
    }

    /// Asks one after the other, until one issues.
    func requestCertificates(
        _ issuerHosts: [Inventory.Host], _ cluster: String, _ requests: [AgentPB.SigningRequestFile]
    ) async throws(Failure) -> AgentPB.IssueCertificatesResponse {
        var failures: [String] = []
        for holder in issuerHosts {
            do throws(GRPCStatus) { return try await requestCertificates(holder, cluster, requests) } catch {
                if error.code == AgentStatusCode.renewalInProgress { throw .waiting(error.message) }
                failures.append("\(holder.name): \(error.message)")
            }
        }
        throw .failed(failures.isEmpty ? "the inventory names no host with an intermediate CA" : failures.joined(separator: "; "))
    }

    private func requestCertificates(_ holder: Inventory.Host, _ cluster: String, _ requests: [AgentPB.SigningRequestFile])
        async throws(GRPCStatus) -> AgentPB.IssueCertificatesResponse
    {
        let endpoint = "https://\(AddressText.inURL(holder.address)):\(HostRecord.defaultPort)"
        var configuration = ClientConfiguration(endpoints: [endpoint], timeout: .seconds(10))
        configuration.tls = .init(
            trustedCA: directories.ca, certificate: directories.certificate, key: directories.key)
        configuration.checksHealth = false
        configuration.connectionWait = .seconds(5)
        do throws(ClientError) {
            let client = try Client(configuration)
            defer { client.close() }
            let request = AgentPB.IssueCertificatesRequest(cluster: cluster, host: host, requests: requests)
            // Repeating is safe: a second certificate costs only a serial number.
            let options = CallOptions(deadline: .after(.seconds(10)), isSafe: true)
            let response: AgentPB.IssueCertificatesResponse = try await client.unary(
                RPC.Agent.issueCertificates, request, options)
            return response
        } catch { throw GRPCStatus(GRPCCode(rawValue: error.code.number), error.message) }
    }
}
