// Where Covey's programs and units are on a host (ADR 54).

package enum InstallationLayout: Sendable, CaseIterable {
    /// Where /usr is read-only. It takes precedence, because units in /etc do.
    case local
    /// That of the packages.
    case system

    /// SELinux's default policy lets systemd run the files in this directory's `bin` and `libexec`.
    package static let programs = "/opt/covey"
    package static let releases = programs + "/libexec"
    /// For the shell on a host.
    package static let searchPath = "\(programs)/bin:$PATH:/usr/bin"

    package var binaryDirectory: String { self == .system ? "/usr/bin" : Self.programs + "/bin" }
    package var binary: String { binaryDirectory + "/covey" }
    /// It contains systemd/system, sysusers.d and tmpfiles.d.
    package var base: String { self == .system ? "/usr/lib" : "/etc" }

    /// The units and their companions, with absolute paths.
    package var files: [RenderedFile] {
        UnitFiles.all.map { file in
            let path = file.path.replacing("systemd/", with: "systemd/system/").replacing("logind.", with: "systemd/logind.")
            return RenderedFile(path: "\(base)/\(path)", text: file.text.replacing(Self.system.binary, with: binary))
        }
    }
}
