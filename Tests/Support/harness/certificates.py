"""Creates a CA and certificates for the members and clients of one test, with the openssl command."""

import os
import ssl
import subprocess

import grpc


class Certificates:
    """A CA in a directory. Each member uses one certificate as server and as client, on both ports."""

    def __init__(self, directory):
        self.directory = directory
        os.makedirs(directory)
        self.ca_file = self.path("ca.pem")
        self.openssl(
            "req", "-x509", *self.new_key("ca"), "-out", self.ca_file, "-days", "3", "-subj", "/CN=test CA")
        self.issue("client")

    def path(self, name):
        return os.path.join(self.directory, name)

    def issue(self, name, address=None, subject=None):
        """Writes `name`.pem and `name`.key. A certificate for `address` also covers 127.0.0.1, the source address of peer connections."""
        extensions = "extendedKeyUsage=serverAuth,clientAuth\n" + ("subjectAltName=IP:%s,IP:127.0.0.1\n" % address if address else "")
        with open(self.path(name + ".ext"), "w") as file:
            file.write(extensions)
        self.openssl("req", "-new", *self.new_key(name), "-out", self.path(name + ".csr"), "-subj", subject or "/CN=" + name)
        self.openssl(
            "x509", "-req", "-in", self.path(name + ".csr"), "-CA", self.ca_file, "-CAkey", self.path("ca.key"),
            "-CAcreateserial", "-days", "3", "-extfile", self.path(name + ".ext"), "-out", self.path(name + ".pem"))

    def new_key(self, name):
        return ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", self.path(name + ".key")]

    def openssl(self, *args):
        done = subprocess.run(["openssl", *args], capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError("openssl %s: %s" % (args[0], done.stderr))

    def flags(self, name):
        """Returns the server flags that enable TLS and require client certificates from this CA on both ports."""
        pair = [self.path(name + ".pem"), self.path(name + ".key")]
        return [word for prefix, required in (("", "--client-cert-auth"), ("peer-", "--peer-client-cert-auth")) for word in (
            "--%scert-file" % prefix, pair[0], "--%skey-file" % prefix, pair[1],
            "--%strusted-ca-file" % prefix, self.ca_file, required)]

    def context(self, name="client"):
        context = ssl.create_default_context(cafile=self.ca_file)
        context.load_cert_chain(self.path(name + ".pem"), self.path(name + ".key"))
        return context

    def channel(self, target, options, name="client"):
        def read(path):
            with open(path, "rb") as file:
                return file.read()
        return grpc.secure_channel(
            target, grpc.ssl_channel_credentials(read(self.ca_file), read(self.path(name + ".key")), read(self.path(name + ".pem"))),
            options=options)
