// The error type of all calls. It carries the server's code and exact message. For local failures, it uses those of Go's gRPC client.

import GRPC
import TLS

/// Why a call to the cluster failed.
///
/// Use ``code`` to decide what to do next. ``message`` is the server's exact text, the same that other etcd clients show.
///
///     do {
///         try await client.put("app/config", "new")
///     } catch {
///         switch error.code {
///         case .unavailable, .deadlineExceeded: print("no response; it is not known whether the value was written")
///         case .permissionDenied: print("not allowed")
///         default: print(error)
///         }
///     }
public struct ClientError: Error, Hashable, Sendable, CustomStringConvertible {
    /// A gRPC status code.
    public struct Code: Hashable, Sendable, CustomStringConvertible {
        /// The number on the wire.
        public let number: UInt32

        /// Creates a code from its numeric value.
        public init(number: UInt32) { self.number = number }

        /// The task was cancelled, or the client closed.
        public static let cancelled = Code(number: 1)
        /// An error without a more specific code. The lock and election services report all their errors this way.
        public static let unknown = Code(number: 2)
        /// The request is invalid, for example because its key is empty or the password is wrong.
        public static let invalidArgument = Code(number: 3)
        /// The deadline passed. A write may have been applied nevertheless.
        public static let deadlineExceeded = Code(number: 4)
        /// The lease or member does not exist.
        public static let notFound = Code(number: 5)
        /// The entity to be created already exists.
        public static let alreadyExists = Code(number: 6)
        /// The user lacks the permission for this request.
        public static let permissionDenied = Code(number: 7)
        /// A limit was exceeded, such as the storage quota or the maximum message size.
        public static let resourceExhausted = Code(number: 8)
        /// The cluster's state does not allow the request, for example because the user or lease already exists.
        public static let failedPrecondition = Code(number: 9)
        /// The operation was aborted because of a conflict.
        public static let aborted = Code(number: 10)
        /// The revision has been compacted, or does not exist yet.
        public static let outOfRange = Code(number: 11)
        /// The server does not implement the method.
        public static let unimplemented = Code(number: 12)
        /// A protocol error, such as a message that cannot be decoded.
        public static let `internal` = Code(number: 13)
        /// No member could serve the call. Reads have already been retried; a write may have been applied.
        public static let unavailable = Code(number: 14)
        /// Data is corrupt or incomplete.
        public static let dataLoss = Code(number: 15)
        /// The auth token is invalid or has expired.
        public static let unauthenticated = Code(number: 16)

        /// gRPC's name for the code: `InvalidArgument`.
        public var description: String { GRPCCode(rawValue: number).name }
    }

    /// The kind of failure.
    public var code: Code
    /// The server's text, unchanged.
    public var message: String
    /// Diagnostic detail: the last connection failure, or the failure that was being retried. May be empty.
    public var detail: String
    /// The endpoint that responded; empty if none did.
    public var endpoint: String

    /// Creates an error, for example in a test double.
    public init(code: Code, message: String, detail: String = "", endpoint: String = "") {
        self.code = code
        self.message = message
        self.detail = detail
        self.endpoint = endpoint
    }

    package init(_ status: GRPCStatus, detail: String = "", endpoint: String = "") {
        self.init(
            code: Code(number: status.code.rawValue), message: status.message, detail: detail, endpoint: endpoint)
    }

    package var status: GRPCStatus { GRPCStatus(GRPCCode(rawValue: code.number), message) }

    /// Whether the error has this code and text.
    package func `is`(_ status: GRPCStatus) -> Bool { self.status == status }

    /// The message alone for etcd's well-known errors; otherwise the code and the message, as Go's client prints them.
    public var description: String {
        Self.plainTexts.contains(message) ? message : status.description
    }

    private static let plainTexts = Set(EtcdError.all.map(\.message).filter { $0.hasPrefix("etcdserver: ") })
        .union([EtcdError.contextDeadlineExceeded.message, EtcdError.contextCanceled.message])
}

extension ClientError {
    /// The requested history has been compacted.
    public var isCompacted: Bool { self.is(EtcdError.compacted) }
    /// The lease has ended, or never existed.
    public var isLeaseNotFound: Bool { message == EtcdError.leaseNotFound.message }
    /// No connection was possible because a certificate has expired, either the server's or the client's own.
    public var isCertificateExpired: Bool { code == .unavailable && TLSFailure.indicatesExpiry("\(message) \(detail)") }
    /// The caller's task was cancelled.
    public var isCancelled: Bool { code == .cancelled }

    static let closed = ClientError(code: .cancelled, message: "grpc: the client connection is closing")
    static let cancelled = ClientError(EtcdError.contextCanceled)
    static let deadlineExceeded = ClientError(EtcdError.contextDeadlineExceeded)
}
