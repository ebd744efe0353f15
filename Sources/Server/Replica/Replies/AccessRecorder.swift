// The member's interface to the access log, which lives in the API module. It only completes the record of a call.

import GRPC
import Primitives

/// A handle to the access log's record of an in-flight call.
package struct AccessLogHandle {
    package let slot: Int32

    package init(place: Int32) { self.slot = place }
}

package protocol AccessRecorder: AnyObject {
    func end(_ note: AccessLogHandle, responseBytes: Int, hasChanges: Bool, _ failure: GRPCStatus?)
}

extension AccessRecorder {
    package func end(_ note: AccessLogHandle, responseBytes: Int, _ failure: GRPCStatus? = nil) {
        end(note, responseBytes: responseBytes, hasChanges: false, failure)
    }

    func end(_ note: AccessLogHandle, _ result: Result<Bytes, GRPCStatus>) {
        switch result {
        case .success(let response): end(note, responseBytes: response.count)
        case .failure(let status): end(note, responseBytes: 0, status)
        }
    }
}
