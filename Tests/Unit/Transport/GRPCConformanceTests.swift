// Tests our server with grpcio, the Python client based on gRPC's C core.

import GRPC
import Primitives
import TestSupport
import Testing
import Transport

private let script = ExternalTools.root + "/Tests/Unit/Transport/Data/grpc_conformance.py"

@Suite(.enabled(if: ExternalTools.required(ExternalTools.python), "needs Python with grpcio")) struct GRPCConformanceTests {
    private static let cases = [
        "unary", "many_at_once", "too_large", "compressed", "status", "unknown", "metadata", "server_stream",
        "client_stream", "server_stops_early", "bidi", "deadline", "cancel", "later", "slow_reader", "health", "threads",
    ]

    @Test(arguments: cases) func `grpcio is served as it expects`(name: String) throws {
        var limits = HTTPServer.Limits()
        limits.messageBytesMax = 8 << 20
        let server = TestServer(limits)
        defer { server.stop() }
        let result = Subprocess.run(try #require(ExternalTools.python), [script, "\(server.port)", name])
        #expect(result.status == 0, "\(result.output)")
        #expect(result.output.contains("ok \(name)"), "\(result.output)")
    }
}
