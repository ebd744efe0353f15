// Finds the credentials for a bucket, and renews temporary ones before they expire.

import BackupModel
import HTTP1
import JSON
import Linux
import Primitives

struct S3CredentialProvider {
    private let settings: TargetSettings
    private let title: String
    private var cached: (credentials: S3Credentials, until: Int64)?
    /// A file is read again this often, so that a new key takes effect without a restart.
    private static let fileSeconds: Int64 = 10
    private static let renewalSeconds: Int64 = 300

    init(_ settings: TargetSettings, title: String) { (self.settings, self.title) = (settings, title) }

    mutating func current(at now: BackupTimestamp) throws(TargetError) -> S3Credentials {
        if let cached, now.seconds < cached.until { return cached.credentials }
        let credentials = try settings.usesInstanceProfile ? fromInstanceProfile() : fromFile()
        cached = (credentials, credentials.expiry.map { $0.seconds - Self.renewalSeconds } ?? now.seconds + Self.fileSeconds)
        return credentials
    }

    /// Called when the store has rejected the credentials.
    mutating func forget() { cached = nil }

    private func fromFile() throws(TargetError) -> S3Credentials {
        if TargetCredentials.path(settings) == nil, settings.credentials == nil, let role = ProcessControl.variable("AWS_ROLE_ARN"),
            let token = ProcessControl.variable("AWS_WEB_IDENTITY_TOKEN_FILE")
        {
            return try assume(role, tokenFile: token)
        }
        let file = try TargetCredentials.read(settings, title)
        let values = S3Credentials.values(in: String(decoding: file.bytes, as: UTF8.self))
        if let role = values["role_arn"], let token = values["web_identity_token_file"] { return try assume(role, tokenFile: token) }
        guard let credentials = S3Credentials(values) else {
            throw TargetError(
                .setup, title,
                "\(file.path) contains no credentials; expected the lines aws_access_key_id = ID and aws_secret_access_key = KEY")
        }
        return credentials
    }

    /// Version 2 of EC2's metadata service.
    private func fromInstanceProfile() throws(TargetError) -> S3Credentials {
        let client = try CurlClient(trustedCA: nil, .direct, timeoutSeconds: 3, title: title)
        let service = Self.endpoint("AWS_EC2_METADATA_SERVICE_ENDPOINT", or: "http://169.254.169.254") + "/latest"
        func request(_ method: String, _ path: String, _ fields: HTTPFields) throws(TargetError) -> String {
            let what = "the instance profile (on other machines, add --credentials FILE)"
            return String(decoding: try send(client, method, service + path, fields, [], what), as: UTF8.self)
        }
        let session: HTTPFields = [
            "X-aws-ec2-metadata-token": try request("PUT", "/api/token", ["X-aws-ec2-metadata-token-ttl-seconds": "60"])
        ]
        let roles = "/meta-data/iam/security-credentials/"
        let role = S3Request.encoded(String(try request("GET", roles, session).prefix { !$0.isNewline }))
        let text = try request("GET", roles + role, session)
        // A response that is not JSON lacks the fields, which is reported.
        let json = try? JSONValue(parsing: text)
        return try temporary(token: "Token") { json?[$0]?.string }
    }

    private func assume(_ role: String, tokenFile: String) throws(TargetError) -> S3Credentials {
        let token: [UInt8]
        do throws(SystemError) { token = try FileSystem.read(tokenFile) } catch {
            throw TargetError(.setup, title, "web identity: \(error)")
        }
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15"), ("RoleArn", role), ("RoleSessionName", "covey-backup"),
            ("WebIdentityToken", String(decoding: token, as: UTF8.self).filter { !$0.isWhitespace }),
        ].map { "\($0.0)=\(S3Request.encoded($0.1))" }.joined(separator: "&")
        // Another store is its own token service, and Amazon's must not see its tokens.
        let url = Self.endpoint("AWS_ENDPOINT_URL_STS", or: settings.isAmazon ? settings.amazonEndpoint("sts") : settings.endpoint ?? "")
        let client = try CurlClient(trustedCA: settings.trustedCA, .proxy(settings.proxy), timeoutSeconds: 30, title: title)
        let fields: HTTPFields = ["Content-Type": "application/x-www-form-urlencoded"]
        let response = S3Response(try send(client, "POST", url + "/", fields, Array(form.utf8), "the role \(role)"))
        return try temporary(token: "SessionToken", response.first)
    }

    private static func endpoint(_ variable: String, or usual: String) -> String {
        let url = ProcessControl.variable(variable) ?? usual
        return url.hasSuffix("/") ? String(url.dropLast()) : url
    }

    private func send(_ client: CurlClient, _ method: String, _ url: String, _ fields: HTTPFields, _ body: [UInt8], _ what: String)
        throws(TargetError) -> [UInt8]
    {
        let response: CurlClient.Response
        do throws(CurlClient.Failure) { response = try client.send(method, url, fields, body) } catch {
            throw TargetError(.unreachable, title, "no credentials for \(what): \(error.reason)")
        }
        guard response.status == 200 else {
            let reason = S3Response(response.body).first("Message") ?? "status \(response.status)"
            throw TargetError(response.status >= 500 ? .unreachable : .refused, title, "no credentials for \(what): \(reason)")
        }
        return response.body
    }

    private func temporary(token name: String, _ field: (String) -> String?) throws(TargetError) -> S3Credentials {
        guard let id = field("AccessKeyId"), let secret = field("SecretAccessKey"), let token = field(name),
            let expiry = field("Expiration").flatMap(BackupTimestamp.parse)
        else { throw TargetError(.failed, title, "the response with temporary credentials is incomplete") }
        return S3Credentials(accessKey: id, secretKey: secret, sessionToken: token, expiry: expiry)
    }
}

extension TargetSettings {
    var isAmazon: Bool { endpoint.map { $0.contains(".amazonaws.com") } ?? true }

    func amazonEndpoint(_ service: String) -> String {
        "https://\(service).\(region).amazonaws.com" + (region.hasPrefix("cn-") ? ".cn" : "")
    }
}
