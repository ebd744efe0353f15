// Checks of requests that need no state, in the order in which clients see their errors (docs/spec/requests.md). They run when a
// request arrives, never on log entries.

import GRPC
import MVCC
import Primitives
import Protobuf

package enum RequestChecks {
    package static func range(_ request: borrowing RangeRequestView) throws(GRPCStatus) {
        guard request.key.byteCount > 0 else { throw EtcdError.emptyKey }
        guard RangeOptions.isKnownSort(request.sortOrder, request.sortTarget) else { throw EtcdError.invalidSortOption }
    }

    package static func put(_ request: borrowing PutRequestView) throws(GRPCStatus) {
        guard request.key.byteCount > 0 else { throw EtcdError.emptyKey }
        if request.ignoreValue && request.value.byteCount > 0 { throw EtcdError.valueProvided }
        if request.ignoreLease && request.lease != 0 { throw EtcdError.leaseProvided }
    }

    package static func deleteRange(_ request: borrowing DeleteRangeRequestView) throws(GRPCStatus) {
        guard request.key.byteCount > 0 else { throw EtcdError.emptyKey }
    }

    @discardableResult
    package static func txn(_ request: RawSpan, operationsMax: Int) throws(GRPCStatus) -> TxnSummary {
        do {
            return try TxnValidator.check(request, operationsMax: operationsMax)
        } catch {
            throw GRPCStatus(error)
        }
    }

    package static func roleGrantPermission(_ request: AuthRoleGrantPermissionRequest) throws(GRPCStatus) {
        guard let permission = request.perm else { throw EtcdError.permissionNotGiven }
        try AuthStore.checkGrantedRange(permission)
    }

    /// The name of a new user or role becomes a key in snapshot files, whose format allows 32,768 bytes.
    package static func name(_ name: ByteString) throws(GRPCStatus) {
        guard name.bytes.count <= 32_768 else { throw GRPCStatus(.invalidArgument, "etcdserver: name length exceeds 32768 bytes") }
    }

    /// Refuses a password that is too long for bcrypt, or that contains a NUL byte, at which the system's `crypt` would truncate it.
    package static func password(_ password: ByteString) throws(GRPCStatus) {
        guard password.bytes.count <= passwordBytesMax else { throw EtcdError.passwordTooLong }
        guard !password.bytes.contains(0) else { throw EtcdError.authFailed }
    }
}

extension AlarmRequest {
    /// Whether the request is a valid alarm operation: a query, the activation of a known alarm type, or a non-empty deactivation.
    package var isValidOperation: Bool {
        switch action {
        case .get: true
        case .activate: alarm == .nospace || alarm == .corrupt
        case .deactivate: alarm != .none || memberID != 0
        default: false
        }
    }
}

extension GRPCStatus {
    package init(_ refusal: TxnValidationError) {
        switch refusal {
        case .malformed(let error): self = EtcdError.undecodableRequest("\(error)")
        case .tooManyOperations: self = EtcdError.tooManyOps
        case .emptyKey: self = EtcdError.emptyKey
        case .keyNotFound: self = EtcdError.keyNotFound
        case .valueProvided: self = EtcdError.valueProvided
        case .leaseProvided: self = EtcdError.leaseProvided
        case .invalidSort: self = EtcdError.invalidSortOption
        case .duplicateKey: self = EtcdError.duplicateKey
        }
    }
}
