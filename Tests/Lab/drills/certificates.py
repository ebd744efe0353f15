"""Creates the certificates that an operator must provide: two CAs, the members' certificates and the operator's own. It uses openssl, so
that members verify certificates that Covey did not create."""

from pathlib import Path

from systemdlab.processes import run

DAYS = "30"


class CA:
    def __init__(self, directory, name):
        self.directory, self.name = Path(directory), name
        self.certificate = self.directory / f"{name}-ca.crt"
        self.key = self.directory / f"{name}-ca.key"
        run(
            [
                "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", DAYS,
                "-subj", f"/CN={name} CA", "-keyout", self.key, "-out", self.certificate,
                "-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign,cRLSign",
            ])

    def issue(self, name, subject, names=()):
        """Returns the paths of the certificate and the key."""
        key, request, certificate, extensions = (self.directory / f"{name}.{end}" for end in ("key", "csr", "crt", "ext"))
        lines = ["basicConstraints=critical,CA:FALSE", "keyUsage=critical,digitalSignature", "extendedKeyUsage=serverAuth,clientAuth"]
        if names:
            lines.append("subjectAltName=" + ",".join(names))
        extensions.write_text("\n".join(lines) + "\n")
        run(
            [
                "openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={subject}",
                "-keyout", key, "-out", request,
            ])
        run(
            [
                "openssl", "x509", "-req", "-in", request, "-CA", self.certificate, "-CAkey", self.key, "-CAcreateserial",
                "-days", DAYS, "-extfile", extensions, "-out", certificate,
            ])
        return certificate, key
