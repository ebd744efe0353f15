// Has requests signed by Vault's PKI secrets engine. It logs in for each certificate, so it keeps no token that could expire.

import BackupTargets
import CLI
import HTTP1
import Host
import IO
import Inventory
import JSON

struct VaultIssuer: ExternalIssuer {
    private let settings: IssuerSettings
    private let address: String
    private let client: CurlClient

    init(_ settings: IssuerSettings) throws {
        try settings.allowOnly(["address", "caFile", "mount", "role", "clientRole", "authMount", "roleID", "secretIDFile", "tokenFile"])
        let url = try settings.text("address")
        guard url.hasPrefix("https://") else { throw settings.error("address must begin with https://") }
        guard try (settings.textIfAny("roleID") == nil) != (settings.textIfAny("tokenFile") == nil) else {
            throw settings.error("set either roleID and secretIDFile, or tokenFile")
        }
        let (ca, timeout) = (try settings.textIfAny("caFile"), try settings.timeoutSeconds())
        (self.settings, address) = (settings, url.hasSuffix("/") ? String(url.dropLast()) : url)
        do { client = try CurlClient(trustedCA: ca, .proxy(nil), timeoutSeconds: timeout, title: url) } catch {
            throw IssuerError("Vault needs libcurl on this host: apt install libcurl4, or dnf install libcurl")
        }
    }

    func sign(_ request: IssuerRequest) throws -> [UInt8] {
        let role = try (request.kind == .client ? settings.textIfAny("clientRole") : nil) ?? settings.text("role")
        // A role takes the names either from the signing request or from the parameters.
        let parameters: [String: String] = [
            "csr": String(decoding: request.pem, as: UTF8.self), "common_name": request.commonName, "exclude_cn_from_sans": "true",
            "alt_names": request.names.filter { !AddressText.isIP($0) }.joined(separator: ","),
            "ip_sans": request.names.filter { AddressText.isIP($0) }.joined(separator: ","), "ttl": "\(request.lifetimeSeconds)s",
        ]
        let data = try post("\(settings.text("mount"))/sign/\(role)", parameters, token: token())["data"]
        guard let leaf = data?["certificate"]?.string else { throw IssuerError("the response of \(address) has no certificate") }
        let chain: [String] = data?["ca_chain"]?.array?.compactMap(\.string) ?? []
        return Array(([leaf] + chain).map { $0 + "\n" }.joined().utf8)
    }

    private func token() throws -> String {
        guard let roleID = try settings.textIfAny("roleID") else { return try settings.secret("tokenFile") }
        let mount = try settings.textIfAny("authMount") ?? "auth/approle"
        let response = try post(mount + "/login", ["role_id": roleID, "secret_id": settings.secret("secretIDFile")], token: nil)
        guard let token = response["auth"]?["client_token"]?.string else { throw IssuerError("the login at \(address) returned no token") }
        return token
    }

    private func post(_ path: String, _ parameters: [String: String], token: String?) throws -> JSONValue {
        let url = "\(address)/v1/\(path)"
        var fields: HTTPFields = ["Content-Type": "application/json"]
        if let token { fields.append("X-Vault-Token", token) }
        let body = JSONValue.object(parameters.map { .init($0.key, .string($0.value)) }).text()
        let response: CurlClient.Response
        do throws(CurlClient.Failure) { response = try client.send("POST", url, fields, Array(body.utf8)) } catch {
            throw IssuerError("\(url): \(error.reason)")
        }
        guard response.body.count <= 1 << 20, let json = try? JSONValue(parsing: response.body) else {
            throw IssuerError("\(url): HTTP \(response.status), with a body that is not a response of Vault")
        }
        guard response.status != 200 else { return json }
        // The text reaches the operator's terminal.
        let errors: String = (json["errors"]?.array ?? []).compactMap(\.string).joined(separator: "; ")
        let words = errors.utf8.prefix(300).split { $0 <= 0x20 || $0 >= 0x7f }.map { String(decoding: $0, as: UTF8.self) }
        throw IssuerError("\(url): HTTP \(response.status): \(words.joined(separator: " "))")
    }
}
