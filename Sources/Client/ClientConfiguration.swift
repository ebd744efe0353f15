/// The settings of a client: the cluster's endpoints, the client's identity, and its timeouts.
///
///     var configuration = ClientConfiguration(endpoints: ["https://a:2379", "https://b:2379", "https://c:2379"])
///     configuration.tls = .init(trustedCA: "/etc/app/ca.pem")
///     configuration.credentials = .init(user: "app", password: "secret")
///     let client = try Client(configuration)
public struct ClientConfiguration: Sendable {
    /// Certificates, given as paths of PEM files. The files are read again when they change.
    public struct TLS: Sendable {
        /// The CA that signed the servers' certificates; nil uses the system's.
        public var trustedCA: String?
        /// The client certificate, for servers that require one.
        public var certificate: String
        /// The private key for ``certificate``.
        public var key: String
        /// The name for which the servers' certificates must be valid, if it is not the endpoint's host.
        public var serverName: String
        /// Disables verification of the server's certificate. This allows man-in-the-middle attacks.
        public var insecureSkipVerify: Bool
        /// The server name to send if an address is verified.
        package var indicatedName = ""

        /// Creates TLS settings. By default the server is verified against the system's CAs, and no client certificate is sent.
        public init(
            trustedCA: String? = nil, certificate: String = "", key: String = "", serverName: String = "",
            insecureSkipVerify: Bool = false
        ) {
            self.trustedCA = trustedCA
            self.certificate = certificate
            self.key = key
            self.serverName = serverName
            self.insecureSkipVerify = insecureSkipVerify
        }
    }

    /// A user name and password for etcd's built-in authentication.
    public struct Credentials: Sendable {
        /// The user name.
        public var user: String
        /// The user's password.
        public var password: String

        /// Creates credentials from a user name and a password.
        public init(user: String, password: String) {
            self.user = user
            self.password = password
        }
    }

    /// The members' addresses: `host:port`, or a URL with the scheme http, https, unix or unixs. An endpoint without a scheme uses TLS if
    /// ``tls`` is set.
    public var endpoints: [String]
    /// The TLS settings. If nil, `https` and `unixs` endpoints use the defaults, and other endpoints use cleartext.
    public var tls: TLS?
    /// The user to authenticate as. The client obtains and renews the auth token by itself.
    public var credentials: Credentials?
    /// A token that was issued elsewhere, such as a JWT, instead of ``credentials``.
    public var token: String?
    /// The default timeout of calls; nil means no limit. It does not apply to calls that wait (locks, elections, streams).
    public var timeout: Duration?
    /// The time limit for connecting, from the first packet to the server's first HTTP/2 frame.
    public var connectTimeout: Duration = .seconds(2)  // zero: no limit
    /// How long a call without a timeout waits when no endpoint can be reached.
    public var connectionWait: Duration = .seconds(10)
    /// A connection with calls in flight is pinged after this long without incoming data. The minimum is ten seconds, because servers
    /// reject pings that are less than five seconds apart.
    public var keepaliveInterval: Duration = .seconds(10)
    package var keepaliveFloor: Duration = .seconds(10)
    /// Lets tests use up a connection.
    package var callsPerConnectionMax: Int?
    /// A connection is closed if a keep-alive ping is not acknowledged within this time.
    public var keepaliveTimeout: Duration = .seconds(6)
    /// The minimum and maximum reconnect backoff. The delay grows by a factor of 1.6 per failure, with 20 % jitter.
    public var reconnectDelay: ClosedRange<Duration> = .milliseconds(50) ... .seconds(5)
    /// The maximum size of a request in bytes. Servers have their own limit.
    public var sendBytesMax = 2 << 20
    /// The maximum size of a response in bytes.
    public var receiveBytesMax = Int(Int32.max)
    /// With several endpoints, watch the gRPC health service of each and prefer those that are serving.
    public var checksHealth = true
    /// The seed of the jitter, for repeatable tests.
    package var seed: UInt64?

    /// Creates a configuration with the defaults for all other settings.
    public init(endpoints: [String] = ["127.0.0.1:2379"], timeout: Duration? = .seconds(10)) {
        self.endpoints = endpoints
        self.timeout = timeout
    }
}
