// What the member needs from the access log, which belongs to the client API: a way to complete the record of a call.

import GRPC
import Primitives

/// A handle to the access log's record of an in-flight call.
package struct AccessNote {
    package let place: Int32

    package init(place: Int32) { self.place = place }
}

package protocol AccessRecorder: AnyObject {
    func end(_ note: AccessNote, answerBytes: Int, hasChanges: Bool, _ failure: GRPCStatus?)
}

extension AccessRecorder {
    package func end(_ note: AccessNote, answerBytes: Int, _ failure: GRPCStatus? = nil) {
        end(note, answerBytes: answerBytes, hasChanges: false, failure)
    }

    func end(_ note: AccessNote, _ result: Result<Bytes, GRPCStatus>) {
        switch result {
        case .success(let answer): end(note, answerBytes: answer.count)
        case .failure(let status): end(note, answerBytes: 0, status)
        }
    }
}
