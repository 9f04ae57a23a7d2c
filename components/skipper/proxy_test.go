package main

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/fcgi"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthapi "google.golang.org/grpc/health/grpc_health_v1"
	grpcstatus "google.golang.org/grpc/status"
)

func TestRequestArrivesUnchangedExceptForForwardedHeaders(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("h/ Prefix web")
	it.start()
	for _, method := range []string{"GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "PROPFIND"} {
		response := must(it.open(method, "h:8080/a%2Fb//c?d=1;e=%zz"))
		response.Body.Close()
		it.equal(method, response.Header.Get("Got"), method+" h:8080 /a%2Fb//c?d=1;e=%zz HTTP/1.1")
	}
	response, _ := it.get("https://h/", "X-Forwarded-For: 192.0.2.9", "X-Forwarded-User: root", "X-Real-Ip: 192.0.2.9", "Forwarded: for=a")
	for name, expected := range map[string]string{
		"X-Forwarded-For": "127.0.0.1", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "h", "X-Forwarded-User": "", "X-Real-Ip": "", "Forwarded": "",
	} {
		it.equal(name, response.Header.Get("Got-"+name), expected)
	}
	response = must(http.ReadResponse(bufio.NewReader(it.dial("GET x:http://other/admin HTTP/1.1\r\nHost: h\r\n\r\n")), nil))
	it.equal("opaque URL", response.Header.Get("Got"), "GET h / HTTP/1.1")
}

func TestTruncatedResponseNeverLooksComplete(t *testing.T) {
	it := newFixture(t)
	received := make(chan struct{})
	it.service("web", it.backend(func(response http.ResponseWriter, request *http.Request) {
		response.Header().Set("Content-Type", "text/plain")
		if request.URL.Path == "/sized" {
			response.Header().Set("Content-Length", "100")
		}
		io.WriteString(response, "first")
		response.(http.Flusher).Flush()
		<-received
		panic(http.ErrAbortHandler)
	}))
	it.ingress("h/ Prefix web")
	it.ingress("compressed/ Prefix web").Annotations[filter] = "compress()"
	it.start()
	read := func(what string, response *http.Response) {
		defer response.Body.Close()
		// Also shows that responses are streamed.
		must(io.ReadFull(response.Body, make([]byte, len("first"))))
		received <- struct{}{}
		if _, err := io.ReadAll(response.Body); err == nil {
			t.Errorf("%s looks complete", what)
		}
	}
	for _, target := range []string{"h/", "h/sized", "https://h/", "https://h/sized", "compressed/", "https://compressed/"} {
		read(target, must(it.open(http.MethodGet, target, "Accept-Encoding: gzip")))
	}
	read("HTTP/1.0", must(http.ReadResponse(bufio.NewReader(it.dial("GET / HTTP/1.0\r\nHost: h\r\n\r\n")), nil)))
}

func TestOnlyWebSocketsAreUpgraded(t *testing.T) {
	it := newFixture(t, "web")
	it.service("chat", it.backend(func(response http.ResponseWriter, request *http.Request) {
		connection, buffer, _ := response.(http.Hijacker).Hijack()
		defer connection.Close()
		fmt.Fprintf(connection, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n%s\n", request.URL.Path)
		io.Copy(connection, buffer)
	}))
	it.ingress("h/ Prefix web")
	it.ingress("chat/ Prefix chat").Annotations[filter] = `setPath("/greeting")`
	it.start()
	connection := it.dial("GET / HTTP/1.1\r\nHost: chat\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	reader := bufio.NewReader(connection)
	it.equal("status", must(http.ReadResponse(reader, nil)).StatusCode, http.StatusSwitchingProtocols)
	it.equal("message that came with the headers", must(reader.ReadString('\n')), "/greeting\n")
	must(io.WriteString(connection, "ping\n"))
	it.equal("echo", must(reader.ReadString('\n')), "ping\n")

	response, _ := it.get("h/", "Connection: Upgrade", "Upgrade: h2c")
	it.equal("upgrade to h2c", response.Header.Get("Got-Upgrade"), "")
}

func TestGRPCCallsStreamsAndErrorsPass(t *testing.T) {
	it := newFixture(t)
	listener, server, state := it.listen(), grpc.NewServer(), health.NewServer()
	healthapi.RegisterHealthServer(server, state)
	go server.Serve(listener)
	defer server.Stop()
	it.service("api", listener.Addr())
	it.ingress("/grpc.health.v1.Health Prefix api")
	it.start()
	for proxy, security := range map[*httptest.Server]credentials.TransportCredentials{
		it.server: insecure.NewCredentials(), it.secure: credentials.NewTLS(it.clientTLS()),
	} {
		connection := must(grpc.NewClient(proxy.Listener.Addr().String(), grpc.WithTransportCredentials(security), grpc.WithNoProxy()))
		defer connection.Close()
		client := healthapi.NewHealthClient(connection)
		state.SetServingStatus("shop", healthapi.HealthCheckResponse_SERVING)
		shop := &healthapi.HealthCheckRequest{Service: "shop"}
		it.equal("call", must(client.Check(t.Context(), shop)).Status, "SERVING")
		for range 50 {
			_, err := client.Check(t.Context(), &healthapi.HealthCheckRequest{Service: "unknown"})
			it.equal("error", grpcstatus.Code(err), codes.NotFound)
		}
		stream := must(client.Watch(t.Context(), shop))
		it.equal("first message", must(stream.Recv()).Status, "SERVING")
		state.SetServingStatus("shop", healthapi.HealthCheckResponse_NOT_SERVING)
		it.equal("second message", must(stream.Recv()).Status, "NOT_SERVING")
	}
}

func TestProtocolOfBackendsIsConfigurable(t *testing.T) {
	const annotation = "zalando.org/skipper-backend-protocol"
	it := newFixture(t)
	secure, php := httptest.NewTLSServer(echo("secure")), it.listen()
	defer secure.Close()
	go fcgi.Serve(php, echo("php"))
	it.service("secure", secure.Listener.Addr())
	it.service("php", php.Addr())
	it.service("h2c", it.backend(echo("h2c"))).Spec.Ports[0].AppProtocol = new("kubernetes.io/h2c")
	it.ingress("skipper/ Prefix secure").Annotations[annotation] = "https"
	it.ingress("nginx/ Prefix secure").Annotations[nginx+"backend-protocol"] = "HTTPS"
	it.ingress("php/ Prefix php").Annotations[annotation] = "fastcgi"
	it.ingress("h2c/ Prefix h2c")
	it.ingress("untrusted/ Prefix secure").Annotations[custom] = `a: * -> "` + secure.URL + `"`
	it.start()
	it.expect("skipper/ secure", "nginx/ secure", "php/ php", "untrusted/ 502")
	response, _ := it.get("h2c/")
	it.equal("request", response.Header.Get("Got"), "GET h2c / HTTP/2.0")
}
