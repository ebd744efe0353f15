// swift-tools-version: 6.2
// The modules, by subsystem. docs/ARCHITECTURE.md has the dependency graph, and Tests/Unit/Lint checks which modules are pure.
import PackageDescription

let everywhere: [SwiftSetting] = [
    .swiftLanguageMode(.v6),
    .strictMemorySafety(),
    .treatAllWarnings(as: .error),
    .enableExperimentalFeature("Lifetimes"),
]

/// Tests and their tools: memory safety is not marked expression by expression there.
let forTests: [SwiftSetting] = [
    .swiftLanguageMode(.v6), .treatAllWarnings(as: .error), .enableExperimentalFeature("Lifetimes"),
]

/// A library of the product.
func module(
    _ name: String, _ path: String, _ dependencies: [Target.Dependency], exclude: [String] = [], resources: [Resource]? = nil
) -> Target {
    .target(name: name, dependencies: dependencies, path: path, exclude: exclude, resources: resources, swiftSettings: everywhere)
}

/// The subjects in Sources/Cluster, with their subdirectories (docs/adr/0048-layout-by-subject.md).
let subjects: KeyValuePairs = [
    "Adoption": ["Rules", "Operations", "Host", "Agent"],
    "Applications": ["Rules", "Operations", "IO"],
    "Backup": ["Archive", "Model", "Targets", "Rules", "Operations", "Host", "Agent"],
    "Certificates": ["Rules", "Operations", "IO", "Host", "Agent"],
    "Common": ["Rules", "IO"],
    "Daemon": ["Host", "Agent"],
    "Engine": ["Rules", "Operations", "Host", "Agent"],
    "Enrollment": ["IO", "Agent"],
    "Health": ["Rules", "IO", "Host", "Agent"],
    "Linux": ["IO", "Host", "Agent"],
    "Maintenance": ["Rules", "Operations", "Agent"],
    "Member": ["Operations", "IO", "Host", "Agent"],
    "Membership": ["Rules", "Operations", "Agent"],
    "Metrics": ["Rules", "IO", "Agent"],
    "Network": ["IO"],
    "Operator": ["IO"],
    "Record": ["Rules", "Operations", "IO", "Host", "Agent"],
    "Recovery": ["Model", "Rules", "Operations", "IO", "Agent"],
    "Releases": ["Rules", "Operations", "IO", "Host", "Agent"],
    "Safety": ["Rules", "Operations", "IO", "Host", "Agent"],
    "Terminal": ["IO"],
]

/// A module that consists of the directory with its name in each subject.
func layer(_ name: String, _ dependencies: [Target.Dependency]) -> Target {
    let others = subjects.flatMap { subject, directories in directories.filter { $0 != name }.map { "\(subject)/\($0)" } }
    return module(name, "Sources/Cluster", dependencies, exclude: others + ["AgentProtocol", "Console", "Inventory"])
}

/// An executable.
func tool(_ name: String, _ path: String, _ dependencies: [Target.Dependency]) -> Target {
    .executableTarget(name: name, dependencies: dependencies, path: path, swiftSettings: everywhere)
}

/// A library that tests share.
func support(_ name: String, _ path: String, _ dependencies: [Target.Dependency]) -> Target {
    .target(name: name, dependencies: dependencies, path: path, swiftSettings: forTests)
}

/// An executable that is itself a test.
func simulator(_ name: String, _ path: String, _ dependencies: [Target.Dependency]) -> Target {
    .executableTarget(name: name, dependencies: dependencies, path: path, swiftSettings: forTests)
}

func tests(_ name: String, _ path: String, _ dependencies: [Target.Dependency], data: Bool = false) -> Target {
    .testTarget(name: name, dependencies: dependencies, path: path, exclude: data ? ["Data"] : [], swiftSettings: forTests)
}

/// A C library of the machine, found by pkg-config; its module map and small inline shims live in Sources/C.
func library(_ name: String, _ pkgConfig: String, _ package: String) -> Target {
    .systemLibrary(name: name, path: "Sources/C/\(name)", pkgConfig: pkgConfig, providers: [.apt([package])])
}

let package = Package(
    name: "covey",
    products: [
        .executable(name: "covey", targets: ["covey"]),
        .library(name: "CoveyClient", targets: ["CoveyClient"]),
    ],
    targets: [
        // C
        // Checked copies cost nothing that could be measured, and need the optimiser.
        .target(
            name: "CLinux", path: "Sources/C/CLinux",
            cSettings: [.define("_FORTIFY_SOURCE", to: "3", .when(configuration: .release))]),
        .target(name: "CCurl", path: "Sources/C/CCurl", cSettings: [.define("_FORTIFY_SOURCE", to: "3", .when(configuration: .release))]),
        library("COpenSSL", "openssl", "libssl-dev"),
        library("CNghttp2", "libnghttp2", "libnghttp2-dev"),
        library("CLMDB", "lmdb", "liblmdb-dev"),
        library("CSystemd", "libsystemd", "libsystemd-dev"),
        library("CYAML", "yaml-0.1", "libyaml-dev"),
        library("CCrypt", "libcrypt", "libcrypt-dev"),
        // Part of the C library, so it has no pkg-config file.
        .systemLibrary(name: "CResolver", path: "Sources/C/CResolver"),
        library("CZlib", "zlib", "zlib1g-dev"),
        library("CZstandard", "libzstd", "libzstd-dev"),

        // Base
        module("Primitives", "Sources/Base/Primitives", []),
        module("Advice", "Sources/Base/Advice", []),
        module("Digest", "Sources/Base/Digest", ["COpenSSL", "Primitives"]),
        module("Protobuf", "Sources/Base/Protobuf", ["Primitives"], exclude: ["Protos"]),
        module("JSON", "Sources/Base/JSON", ["Primitives", "Protobuf"]),
        module("CLI", "Sources/Base/CLI", ["Primitives"]),
        module("Linux", "Sources/Base/Linux", ["CLinux", "CResolver", "Primitives"]),
        module("Telemetry", "Sources/Base/Telemetry", ["Advice", "CLI", "JSON", "Linux", "Primitives"]),
        module("Crypto", "Sources/Base/Crypto", ["CCrypt", "COpenSSL", "Digest", "JSON", "Linux", "Primitives"]),
        module("Systemd", "Sources/Base/Systemd", ["CSystemd", "Linux", "Primitives"]),
        module("YAML", "Sources/Base/YAML", ["CYAML", "Primitives"]),
        module("Zlib", "Sources/Base/Zlib", ["CZlib", "Primitives"]),
        module("Zstandard", "Sources/Base/Zstandard", ["CZstandard", "Primitives"]),

        // Net
        module("HTTP1", "Sources/Net/HTTP1", ["Digest", "Primitives"]),
        module("HTTP2", "Sources/Net/HTTP2", ["CNghttp2", "GRPC", "Primitives"]),
        module("TLS", "Sources/Net/TLS", ["CLinux", "COpenSSL", "Crypto", "Linux", "Primitives"]),
        module("GRPC", "Sources/Net/GRPC", ["Primitives", "Zlib"]),
        module("Transport", "Sources/Net/Transport", ["CLinux", "Crypto", "GRPC", "HTTP1", "HTTP2", "Linux", "Primitives", "TLS", "Zlib"]),

        // Store
        module("Raft", "Sources/Store/Raft", ["Primitives"]),
        module("MVCC", "Sources/Store/MVCC", ["Primitives", "Protobuf"]),
        module(
            "StateMachine", "Sources/Store/StateMachine",
            ["CLI", "Compatibility", "Digest", "GRPC", "JSON", "MVCC", "Primitives", "Protobuf"]),
        module("Compatibility", "Sources/Store/Compatibility", []),
        module("Formats", "Sources/Store/Formats", ["Digest", "Primitives"]),
        module("WAL", "Sources/Store/WAL", ["Advice", "Formats", "Linux", "Primitives"]),
        module("LMDB", "Sources/Store/LMDB", ["CLMDB", "CLinux", "Digest", "Formats", "Linux", "MVCC", "Primitives", "Zstandard"]),

        // Server
        module("RaftWire", "Sources/Server/RaftWire", ["Primitives", "Protobuf", "Raft"]),
        module(
            "RaftTransport", "Sources/Server/RaftTransport",
            [
                "CLI", "Compatibility", "Formats", "HTTP1", "LMDB", "Linux", "MVCC", "Primitives", "Raft", "RaftWire", "StateMachine",
                "TLS", "Telemetry", "Transport", "WAL", "Zstandard",
            ]),
        module(
            "Replica", "Sources/Server/Replica",
            [
                "Advice", "Compatibility", "Formats", "GRPC", "Linux", "MVCC", "Primitives", "Protobuf", "Raft", "RaftTransport",
                "StateMachine", "Telemetry", "Transport",
            ]),
        module(
            "API", "Sources/Server/API",
            [
                "Advice", "CLI", "Compatibility", "CoveyClient", "Crypto", "GRPC", "Linux", "MVCC", "Primitives", "Protobuf", "Raft",
                "RaftTransport", "Replica", "StateMachine", "Telemetry", "Transport",
            ]),
        module(
            "HTTPAPI", "Sources/Server/HTTPAPI",
            [
                "API", "Compatibility", "GRPC", "HTTP1", "JSON", "Linux", "MVCC", "Primitives", "Protobuf", "RaftTransport", "Replica",
                "StateMachine", "Transport",
            ]),
        module(
            "Daemon", "Sources/Server/Daemon",
            [
                "API", "Advice", "CLI", "Compatibility", "CoveyClient", "Crypto", "Formats", "GRPC", "HTTP1", "HTTP2", "HTTPAPI", "JSON",
                "LMDB", "Linux", "MVCC", "Primitives", "Protobuf", "Raft", "RaftTransport", "Replica", "StateMachine", "Systemd", "TLS",
                "Telemetry", "Transport", "WAL", "YAML",
            ]),

        // Cluster
        module("AgentProtocol", "Sources/Cluster/AgentProtocol", ["Primitives", "Protobuf"], exclude: ["agent.proto"]),
        module(
            "Inventory", "Sources/Cluster/Inventory",
            ["Advice", "BackupModel", "CLI", "Compatibility", "Digest", "Formats", "JSON", "Primitives", "YAML"]),
        module("RecoveryModel", "Sources/Cluster/Recovery/Model", ["JSON", "Primitives"]),
        module("BackupModel", "Sources/Cluster/Backup/Model", ["JSON", "Primitives", "Protobuf"]),
        module(
            "BackupTargets", "Sources/Cluster/Backup/Targets",
            ["BackupModel", "CCurl", "CLinux", "COpenSSL", "Crypto", "Digest", "HTTP1", "JSON", "Linux", "Primitives"]),
        module(
            "Backup", "Sources/Cluster/Backup/Archive",
            [
                "Advice", "BackupModel", "BackupTargets", "CoveyClient", "Crypto", "Digest", "Formats", "Inventory", "JSON", "LMDB",
                "Linux", "MVCC", "Primitives", "Protobuf", "WAL", "Zstandard",
            ]),
        layer(
            "Rules",
            [
                "Advice", "AgentProtocol", "BackupModel", "CLI", "Compatibility", "Digest", "Formats", "Inventory", "JSON", "Primitives",
                "Protobuf",
            ]),
        layer(
            "Operations",
            [
                "Advice", "AgentProtocol", "BackupModel", "Formats", "Inventory", "JSON", "Primitives", "Protobuf", "RecoveryModel",
                "Rules", "StateMachine",
            ]),
        layer(
            "IO",
            [
                "Advice", "AgentProtocol", "BackupModel", "CLI", "CLinux", "Compatibility", "CoveyClient", "Crypto", "Digest", "Formats",
                "GRPC", "HTTP1", "Inventory", "JSON", "Linux", "Operations", "Primitives", "Protobuf", "Rules", "Systemd", "TLS",
                "Telemetry", "Transport",
            ]),
        layer(
            "Host",
            [
                "Advice", "AgentProtocol", "Backup", "BackupModel", "CLI", "Compatibility", "Console", "Crypto", "Digest", "Formats", "IO",
                "Inventory", "JSON", "Linux", "Operations", "Primitives", "RecoveryModel", "Rules", "Systemd", "YAML",
            ]),
        layer(
            "Agent",
            [
                "Advice", "AgentProtocol", "Backup", "BackupModel", "BackupTargets", "CLI", "Compatibility", "Console", "CoveyClient",
                "Crypto", "Formats", "GRPC", "HTTP1", "Host", "IO", "Inventory", "JSON", "Linux", "Operations", "Primitives", "Protobuf",
                "RecoveryModel", "Rules", "Systemd", "TLS", "Telemetry", "Transport", "YAML",
            ]),
        module(
            "Console", "Sources/Cluster/Console",
            [
                "Advice", "AgentProtocol", "Crypto", "Digest", "HTTP1", "IO", "Inventory", "JSON", "Linux", "Operations", "Primitives",
                "Protobuf", "Rules", "TLS", "Transport",
            ],
            resources: ["page.html", "page.css", "elements.js", "charts.js", "queries.js", "page.js"].map { .embedInCode("Page/" + $0) }),

        // Tools
        module(
            "EtcdToolSupport", "Sources/Tools/EtcdToolSupport",
            ["CLI", "Compatibility", "Formats", "GRPC", "JSON", "Linux", "Primitives", "Protobuf", "Telemetry"]),
        module(
            "Etcdctl", "Sources/Tools/Etcdctl",
            [
                "CLI", "Compatibility", "CoveyClient", "Digest", "EtcdToolSupport", "Etcdutl", "Formats", "GRPC", "HTTP1", "Inventory",
                "JSON", "Linux", "MVCC", "Primitives", "Protobuf", "TLS",
            ]),
        module(
            "Etcdutl", "Sources/Tools/Etcdutl",
            [
                "Advice", "CLI", "CLinux", "Compatibility", "Crypto", "Digest", "EtcdToolSupport", "Formats", "JSON", "LMDB", "Linux",
                "MVCC", "Primitives", "Protobuf", "RecoveryModel", "StateMachine", "Telemetry", "WAL",
            ]),
        module(
            "CoveyCLI", "Sources/Tools/CoveyCLI",
            [
                "Advice", "AgentProtocol", "Backup", "BackupModel", "BackupTargets", "CLI", "Compatibility", "Console", "CoveyClient",
                "Crypto", "Digest", "Formats", "GRPC", "IO", "Inventory", "JSON", "Linux", "Operations", "Primitives", "Protobuf",
                "RecoveryModel", "Rules", "StateMachine", "TLS", "Telemetry", "Transport",
            ]),
        module(
            "Proxies", "Sources/Tools/Proxies",
            [
                "CLI", "CLinux", "CoveyClient", "Crypto", "GRPC", "HTTP1", "JSON", "Linux", "Primitives", "Protobuf", "RaftTransport",
                "Systemd", "TLS", "Telemetry", "Transport",
            ]),
        module(
            "Connector", "Sources/Tools/Connector",
            [
                "Advice", "AgentProtocol", "CLI", "Crypto", "HTTP1", "IO", "Inventory", "JSON", "Linux", "Operations", "Primitives",
                "Protobuf", "Proxies", "Rules", "Systemd", "Transport",
            ]),
        tool(
            "covey", "Sources/Tools/covey",
            [
                "Agent", "CLI", "Compatibility", "Connector", "CoveyCLI", "Crypto", "Daemon", "Etcdctl", "Etcdutl", "IO", "Linux",
                "Operations", "Primitives", "Proxies",
            ]),
        tool("protogen", "Sources/Tools/protogen", ["Primitives"]),

        // Client
        module("CoveyClient", "Sources/Client", ["GRPC", "Linux", "Primitives", "Protobuf", "TLS", "Transport"]),

        // Test tools
        support("TestSupport", "Tests/Support/TestSupport", ["Linux", "Primitives", "Protobuf"]),
        support("InventorySupport", "Tests/Support/InventorySupport", ["Inventory"]),
        tool(
            "covey-bench", "Tests/Benchmarks",
            [
                "Backup", "BackupModel", "CoveyClient", "Crypto", "Formats", "GRPC", "LMDB", "Linux", "MVCC", "Primitives", "Protobuf",
                "StateMachine", "TLS", "TestSupport", "Transport", "WAL",
            ]),
        tool("covey-crash", "Tests/Support/CrashWriter", ["Formats", "LMDB", "Linux", "MVCC", "Primitives", "WAL"]),
        tool(
            "covey-sim", "Tests/Simulation",
            [
                "API", "Compatibility", "Formats", "GRPC", "HTTPAPI", "Linux", "MVCC", "Primitives", "Protobuf", "Raft", "RaftTransport",
                "Replica", "StateMachine", "Telemetry", "Transport",
            ]),
        simulator(
            "covey-opsim", "Tests/OperationSimulation",
            [
                "Advice", "Agent", "AgentProtocol", "Backup", "BackupModel", "BackupTargets", "COpenSSL", "CoveyClient", "Crypto", "Digest",
                "Formats", "HTTP1", "Host", "IO", "Inventory", "JSON", "Linux", "Operations", "Primitives", "Protobuf", "RecoveryModel",
                "Rules", "StateMachine", "Transport",
            ]),
        tool("covey-fuzz", "Tests/Fuzz/Generator", ["JSON", "Primitives", "Protobuf", "Raft", "RaftWire", "TestSupport"]),

        // Tests
        tests("PrimitivesTests", "Tests/Unit/Primitives", ["Digest", "Primitives"]),
        tests(
            "ProtobufTests", "Tests/Unit/Protobuf", ["CZlib", "GRPC", "JSON", "Primitives", "Protobuf", "TestSupport", "Zlib"], data: true),
        tests("RaftTests", "Tests/Unit/Raft", ["Primitives", "Raft", "TestSupport"], data: true),
        tests("RaftWireTests", "Tests/Unit/RaftWire", ["Primitives", "Raft", "RaftWire"], data: true),
        tests("MVCCTests", "Tests/Unit/MVCC", ["MVCC", "Primitives", "Protobuf", "TestSupport"], data: true),
        tests(
            "StateMachineTests", "Tests/Unit/StateMachine",
            ["Compatibility", "Crypto", "GRPC", "JSON", "MVCC", "Primitives", "Protobuf", "StateMachine", "TestSupport"], data: true),
        tests("FormatsTests", "Tests/Unit/Formats", ["Digest", "Formats", "Primitives", "TestSupport"], data: true),
        tests("CLITests", "Tests/Unit/CLI", ["CLI"]),
        tests("HTTP1Tests", "Tests/Unit/HTTP1", ["HTTP1", "Primitives", "TestSupport"]),
        tests(
            "InventoryTests", "Tests/Unit/Inventory",
            ["CLI", "Inventory", "InventorySupport", "JSON", "Linux", "Primitives", "TestSupport"]),
        tests(
            "RulesTests", "Tests/Unit/Rules",
            [
                "Advice", "AgentProtocol", "BackupModel", "Formats", "Inventory", "InventorySupport", "JSON", "Primitives", "Protobuf",
                "Rules", "TestSupport",
            ],
            data: true),
        tests("RecoveryTests", "Tests/Unit/Recovery", ["JSON", "Primitives", "RecoveryModel"]),
        tests(
            "StorageTests", "Tests/Unit/Storage",
            ["Digest", "Formats", "LMDB", "Linux", "MVCC", "Primitives", "TestSupport", "WAL", "covey-crash"]),
        tests("ConfigurationTests", "Tests/Unit/Configuration", ["CLI", "Compatibility", "Daemon", "Telemetry", "TestSupport"]),
        tests(
            "TransportTests", "Tests/Unit/Transport",
            ["CNghttp2", "Crypto", "Digest", "GRPC", "HTTP1", "HTTP2", "Linux", "Primitives", "TLS", "TestSupport", "Transport"], data: true
        ),
        tests(
            "ClientTests", "Tests/Unit/Client",
            ["CoveyClient", "Crypto", "GRPC", "Linux", "Primitives", "Protobuf", "TestSupport", "Transport"]),
        tests(
            "ServerTests", "Tests/Unit/Server",
            [
                "API", "CLI", "CoveyClient", "Crypto", "Daemon", "Formats", "GRPC", "HTTP1", "HTTP2", "HTTPAPI", "JSON", "Linux", "MVCC",
                "Primitives", "Protobuf", "Proxies", "Raft", "RaftTransport", "Replica", "Rules", "StateMachine", "Telemetry",
                "TestSupport", "Transport",
            ], data: true),
        tests(
            "RaftTransportTests", "Tests/Unit/RaftTransport",
            [
                "Crypto", "Formats", "HTTP1", "LMDB", "Linux", "MVCC", "Primitives", "Raft", "RaftTransport", "RaftWire", "StateMachine",
                "TLS", "TestSupport", "Transport",
            ], data: true),
        tests(
            "EtcdctlTests", "Tests/Unit/Etcdctl",
            [
                "CLI", "Compatibility", "EtcdToolSupport", "Etcdctl", "Formats", "JSON", "Linux", "Primitives", "Protobuf", "TestSupport",
                "covey",
            ], data: true),
        tests(
            "HostTests", "Tests/Unit/Host",
            [
                "Agent", "AgentProtocol", "BackupModel", "CLI", "Crypto", "Daemon", "Digest", "Formats", "HTTP1", "Host", "IO", "Inventory",
                "InventorySupport", "JSON", "Linux", "Operations", "Primitives", "Protobuf", "RecoveryModel", "Rules", "Telemetry",
                "TestSupport", "Transport",
            ], data: true),
        tests(
            "OperationsTests", "Tests/Unit/Operations",
            [
                "Advice", "Agent", "AgentProtocol", "BackupModel", "CLI", "Connector", "Console", "CoveyCLI", "Crypto", "Digest", "GRPC",
                "HTTP1", "Host", "IO", "Inventory", "InventorySupport", "JSON", "Linux", "Operations", "Primitives", "Protobuf", "Rules",
                "TestSupport", "Transport", "covey",
            ]),
        tests(
            "BackupTests", "Tests/Unit/Backup",
            [
                "Backup", "BackupModel", "BackupTargets", "Crypto", "Digest", "Formats", "JSON", "Linux", "MVCC", "Primitives", "Protobuf",
                "TestSupport", "Zstandard",
            ]),
        tests("TelemetryTests", "Tests/Unit/Telemetry", ["JSON", "Linux", "Primitives", "Systemd", "Telemetry"]),
        tests("LinuxTests", "Tests/Unit/Linux", ["Linux"]),
        tests("LintTests", "Tests/Unit/Lint", []),
    ]
)

// Code outside the request path is optimized for size, which also compiles faster (docs/adr/0029-build-time.md).
let optimizedForSize = [
    "CLI", "Advice", "AgentProtocol", "Inventory", "RecoveryModel", "BackupModel", "BackupTargets", "Rules", "Operations", "IO", "Host",
    "Agent", "Console", "EtcdToolSupport", "Etcdctl", "CoveyCLI",
]
for target in package.targets where optimizedForSize.contains(target.name) {
    target.swiftSettings?.append(.unsafeFlags(["-Osize"], .when(configuration: .release)))
}

// Defects that the operations simulator must find (docs/adr/0047-one-simulated-agent.md).
for target in package.targets where ["Rules", "Operations", "Host", "Agent", "covey-opsim"].contains(target.name) {
    target.swiftSettings?.append(.define("PLANTED_DEFECTS", .when(configuration: .debug)))
}

// See SeededOpenSSL.swift.
package.targets.first { $0.name == "covey-opsim" }?.linkerSettings = [
    .unsafeFlags(["-Xlinker", "--wrap=PEM_read_bio_X509", "-Xlinker", "--wrap=PEM_read_bio_PrivateKey"])
]

// Builds only some test targets and what they depend on: TESTS='RaftTests LintTests' swift test
if var pending = Context.environment["TESTS"]?.split(separator: " ").map(String.init) {
    var needed: Set<String> = []
    while let name = pending.popLast() {
        guard let target = package.targets.first(where: { $0.name == name }) else { fatalError("TESTS: there is no target \(name)") }
        guard needed.insert(name).inserted else { continue }
        for case .byNameItem(let dependency, _) in target.dependencies { pending.append(dependency) }
    }
    package.targets.removeAll { !needed.contains($0.name) }
    package.products.removeAll { !needed.contains($0.name) }
}
