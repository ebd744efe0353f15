// Turns the global flags into a client's configuration: endpoints, certificates, user.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives

struct ConnectionSettings: Sendable {
    var endpoints: [String]
    var tls: ClientConfiguration.TLS?
    var credentials: ClientConfiguration.Credentials?
    var token: String?
    var dialTimeout: Duration
    var keepaliveInterval: Duration
    var keepaliveTimeout: Duration
    var sendBytesMax: Int
    var receiveBytesMax: Int

    /// Prompts for the password if a user was given without one.
    init(_ invocation: CtlInvocation) throws(ToolError) {
        let values = invocation.values
        endpoints = values.list("endpoints").map(URLList.trim)
        if !values.text("discovery-srv").isEmpty {
            endpoints = try SRVEndpointDiscovery.endpoints(
                domain: values.text("discovery-srv"), name: values.text("discovery-srv-name"),
                takesInsecure: values.bool("insecure-discovery"))
        }
        dialTimeout = invocation.duration("dial-timeout")
        // Enforce a minimum, because servers close connections that send keepalive pings too often.
        keepaliveInterval = max(invocation.duration("keepalive-time"), .seconds(10))
        keepaliveTimeout = invocation.duration("keepalive-timeout")
        let sendMax = values.integer("max-request-bytes")
        sendBytesMax = sendMax > 0 ? Int(sendMax) : 2 << 20
        let receiveMax = values.integer("max-recv-bytes")
        receiveBytesMax = receiveMax > 0 ? Int(receiveMax) : Int(Int32.max)
        tls = try CertificateFlags(values, prefix: "").tls(endpoints: endpoints)
        // DNS is not trusted, so the members that it names must prove that they belong to the domain.
        if !values.bool("insecure-discovery") { tls?.serverName = values.text("discovery-srv") }
        let jwt = values.text("auth-jwt-token")
        token = jwt.isEmpty ? nil : jwt
        // With a token no password is needed, so there is no prompt.
        credentials = try jwt.isEmpty ? CredentialFlags.credentials(invocation, userFlag: "user", passwordFlag: "password") : nil
    }

    var configuration: ClientConfiguration {
        var configuration = ClientConfiguration(endpoints: endpoints, timeout: nil)
        configuration.tls = tls
        configuration.credentials = credentials
        configuration.token = token
        configuration.connectTimeout = dialTimeout
        configuration.keepaliveInterval = keepaliveInterval
        configuration.keepaliveTimeout = keepaliveTimeout
        configuration.sendBytesMax = sendBytesMax
        configuration.receiveBytesMax = receiveBytesMax
        configuration.checksHealth = false
        return configuration
    }

    func open() throws(ToolError) -> Client {
        guard !endpoints.isEmpty else { throw ToolError(.badConnection, "etcdclient: no available endpoints") }
        do {
            return try Client(configuration)
        } catch {
            throw .arguments(error.message)
        }
    }
}

/// The TLS flags for one cluster: `--cert`, `--key` and `--cacert`, or their `--dest-` counterparts.
struct CertificateFlags {
    private let certificate: String
    private let key: String
    private let ca: String
    private let insecureTransport: Bool
    private let skipsVerification: Bool

    init(_ values: OptionValues, prefix: String) throws(ToolError) {
        for name in ["cert", "key", "cacert"] where prefix.isEmpty {
            guard !values.isSet(name) || !values.text(name).isEmpty else {
                throw .arguments("empty string is passed to --\(name) option")
            }
        }
        certificate = values.text(prefix + "cert")
        key = values.text(prefix + "key")
        ca = values.text(prefix + "cacert")
        insecureTransport = values.bool(prefix + "insecure-transport")
        skipsVerification = prefix.isEmpty && values.bool("insecure-skip-tls-verify")
    }

    func tls(endpoints: [String]) throws(ToolError) -> ClientConfiguration.TLS? {
        guard certificate.isEmpty == key.isEmpty else {
            throw .arguments("KeyFile and CertFile must both be present[key: \(key), cert: \(certificate)]")
        }
        for path in [certificate, key, ca] where !path.isEmpty {
            if let reason = GoFileErrors.openFailure(toRead: path) { throw .arguments(reason) }
        }
        let hasFiles = !certificate.isEmpty || !ca.isEmpty
        let skipsForSecureEndpoints =
            skipsVerification && endpoints.allSatisfy { $0.hasPrefix("https://") || $0.hasPrefix("unixs://") }
        guard hasFiles || !insecureTransport || skipsForSecureEndpoints else { return nil }
        return ClientConfiguration.TLS(
            trustedCA: ca.isEmpty ? nil : ca, certificate: certificate, key: key,
            insecureSkipVerify: skipsVerification)
    }
}

/// `--user name:password`, `--user name --password password`, or `--user name` and a prompt.
enum CredentialFlags {
    static func credentials(
        _ invocation: CtlInvocation, userFlag: String, passwordFlag: String
    ) throws(ToolError) -> ClientConfiguration.Credentials? {
        let user = invocation.values.text(userFlag)
        let password = invocation.values.text(passwordFlag)
        // Two empty variables in a script give a lone colon.
        guard !user.isEmpty, user != ":" else { return nil }
        if !password.isEmpty { return .init(user: user, password: password) }
        if let colon = user.firstIndex(of: ":") {
            let name = String(user[..<colon])
            guard !name.isEmpty else { throw .arguments("empty user name is not allowed") }
            return .init(user: name, password: String(user[user.index(after: colon)...]))
        }
        let prompt = userFlag == "user" ? "Password: " : "Destination Password: "
        return .init(user: user, password: PasswordPrompt.read(prompt, invocation.console, StandardInput()))
    }
}

enum PasswordPrompt {
    /// Prompts for a password with echo disabled. If the input ends early, returns the text read so far.
    static func read(_ prompt: String, _ console: ToolConsole, _ input: StandardInput) -> String {
        let line = StandardStreams.withoutEcho {
            console.out(prompt)
            return input.readLine(partial: true) ?? []
        }
        console.out("\n")
        return ArgumentBytesCodec.text(of: line)
    }
}
