// Finds the external tools that tests use: real etcd servers and clients, and Python clients. `make deps` puts them in `.deps/` at the top
// of the checkout or installs them with apt. If one is missing, the tests that need it are reported as skipped; in CI (CI=true) they fail,
// see `ExternalTools.required`.

import Glibc

package enum ExternalTools {
    /// The root directory of the checkout.
    package static let root: String = {
        let parts = #filePath.split(separator: "/")
        return "/" + parts.dropLast(4).joined(separator: "/")
    }()

    /// The binary under test. `make test` selects the release build; the default is the debug build.
    package static let covey: String = environment("TEST_PROGRAM") ?? built("covey")

    /// The path of an executable of this package. It is next to the test binary, even in a sanitizer build.
    package static func built(_ name: String) -> String {
        var path = [CChar](repeating: 0, count: 4096)
        let count = unsafe readlink("/proc/self/exe", &path, path.count - 1)
        let own = String(decoding: path[..<max(0, count)].map(UInt8.init(bitPattern:)), as: UTF8.self)
        // Under `swift test` the process may be the toolchain's helper.
        let beside = "/" + own.split(separator: "/").dropLast().joined(separator: "/") + "/" + name
        return existing(beside) ?? root + "/.build/debug/" + name
    }

    package static var inCI: Bool { environment("CI") == "true" }

    /// Python with grpcio and protobuf.
    package static var python: String? { existing(root + "/.deps/venv/bin/python") }

    /// The directory with etcd, etcdctl and etcdutl of the newest 3.5 release that Debian packages.
    package static var etcd35: String? { existing(root + "/.deps/etcd/usr/bin") }

    /// Debian's 3.4.23.
    package static var etcd34Server: String? { existing("/usr/bin/etcd") }

    package static var h2load: String? { existing("/usr/bin/h2load") }
    package static var curl: String? { existing("/usr/bin/curl") }

    /// For `.enabled(if:)`. True if the tool exists, and always true in CI, so that a missing tool fails there. `make check` sets
    /// TESTS_ALONE to run only the tests that need no external tool.
    package static func required(_ tool: String?) -> Bool { environment("TESTS_ALONE") != "true" && (tool != nil || inCI) }

    /// The seed for tests with random operations. It is the same in every run, so that a new failure comes from a change. `make
    /// soak` uses new seeds.
    package static var seed: String { environment("TEST_SEED") ?? "20261" }

    package static func environment(_ name: String) -> String? {
        guard let value = getenv(name) else { return nil }
        return String(cString: value)
    }

    private static func existing(_ path: String) -> String? {
        access(path, X_OK) == 0 ? path : nil
    }
}
