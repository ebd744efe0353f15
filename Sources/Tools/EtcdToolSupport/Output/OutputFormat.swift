// The five output formats, and the settings that influence them.

import Compatibility

package enum OutputFormat: String, Sendable, CaseIterable {
    case simple, fields, json, protobuf, table
}

package struct OutputStyle: Sendable {
    package var format: OutputFormat
    /// Show keys and values as \x66\x6f\x6f, and some ids in hexadecimal.
    package var hex: Bool
    /// For `get --print-value-only`.
    package var valueOnly = false
    /// The release whose output is imitated.
    package var conventions: ReleaseOutputConventions

    package init(_ format: OutputFormat, hex: Bool = false, valueOnly: Bool = false, level: CompatibilityVersion = .standard) {
        self.format = format
        self.hex = hex
        self.valueOnly = valueOnly
        conventions = .of(level)
    }
}
