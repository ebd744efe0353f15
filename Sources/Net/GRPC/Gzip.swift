// Handles messages with `grpc-encoding: gzip`. Covey never compresses the messages that it sends.

import Primitives
import Zlib

extension Gzip {
    /// Decompresses a gRPC message, or throws the status with which the call fails.
    package static func message(_ input: RawSpan, bytesMax: Int) throws(GRPCStatus) -> Bytes {
        do {
            return try decompress(input, bytesMax: bytesMax)
        } catch {
            switch error {
            case .damaged(let reason):
                throw GRPCStatus(.internal, "grpc: failed to decompress the received message: \(reason)")
            case .tooLarge:
                let text = "grpc: received message after decompression larger than max \(bytesMax)"
                throw GRPCStatus(.resourceExhausted, text)
            }
        }
    }
}
