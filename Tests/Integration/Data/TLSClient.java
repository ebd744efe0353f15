// Requests /version over mutual TLS, and prints the response: java TLSClient.java DIRECTORY ADDRESS PORT NAME
// DIRECTORY has the files from `covey certs issue`. The server's certificate must be valid for NAME.

import java.net.Socket;
import java.nio.file.*;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.*;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import javax.net.ssl.*;

class TLSClient {
    static Certificate[] certificates(Path file) throws Exception {
        return CertificateFactory.getInstance("X.509").generateCertificates(Files.newInputStream(file)).toArray(new Certificate[0]);
    }

    public static void main(String[] args) throws Exception {
        var pem = Files.readString(Path.of(args[0], "client.key")).replaceAll("-----.*-----", "");
        var key = KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem)));
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        store.setKeyEntry("client", key, new char[0], certificates(Path.of(args[0], "client.crt")));
        store.setCertificateEntry("ca", certificates(Path.of(args[0], "ca.crt"))[0]);

        var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(store, new char[0]);
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);

        int port = Integer.parseInt(args[2]);
        try (var socket = (SSLSocket) context.getSocketFactory().createSocket(new Socket(args[1], port), args[3], port, true)) {
            var parameters = socket.getSSLParameters();
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
            socket.setSSLParameters(parameters);
            socket.getOutputStream().write("GET /version HTTP/1.0\r\n\r\n".getBytes());
            socket.getInputStream().transferTo(System.out);
        }
    }
}
