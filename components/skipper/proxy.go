package main

import (
	"context"
	"crypto/tls"
	"errors"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
)

// newProxy uses Go's reverse proxy. Skipper's drops trailers, has no HTTP/2 for backends, ends truncated responses as if
// they were complete, and loses the first message of a WebSocket.
func newProxy(routes func() *table) http.Handler {
	streaming := &httputil.ReverseProxy{Rewrite: rewrite, Transport: newForwarder(routes), ErrorHandler: badGateway, FlushInterval: -1}
	// gRPC sends errors as headers that end the stream, which a flush would split. Responses of unknown length are flushed anyway.
	grpc := *streaming
	grpc.FlushInterval = 0
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		// After an upgrade to h2c, further requests would bypass the routes.
		if !strings.EqualFold(request.Header.Get("Upgrade"), "websocket") {
			request.Header.Del("Upgrade")
		}
		// Keeps the server from guessing a type that the backend did not send.
		response.Header()["Content-Type"] = nil
		if !request.ProtoAtLeast(1, 1) {
			defer resetIfAborted(response)
		}
		if isGRPC(request) {
			grpc.ServeHTTP(response, request)
		} else {
			streaming.ServeHTTP(response, request)
		}
	})
}

// isGRPC is false for gRPC-Web, which works with HTTP/1.
func isGRPC(request *http.Request) bool {
	rest, found := strings.CutPrefix(request.Header.Get("Content-Type"), "application/grpc")
	return found && request.ProtoMajor == 2 && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// rewrite replaces what clients claim about themselves.
func rewrite(forwarded *httputil.ProxyRequest) {
	for name := range forwarded.Out.Header {
		if strings.HasPrefix(name, "X-Forwarded-") || name == "X-Real-Ip" {
			forwarded.Out.Header.Del(name)
		}
	}
	forwarded.SetXForwarded()
	// Go drops parameters that it cannot parse, such as those with a semicolon.
	forwarded.Out.URL.RawQuery = forwarded.In.URL.RawQuery
	// An opaque URL would replace the path that was routed.
	forwarded.Out.URL.Opaque = ""
}

func badGateway(response http.ResponseWriter, request *http.Request, err error) {
	status := http.StatusBadGateway
	if errors.Is(err, context.DeadlineExceeded) {
		status = http.StatusGatewayTimeout
	}
	if request.Context().Err() == nil {
		log.Printf("failed to forward a request for %q: %v", request.Host, err)
	}
	http.Error(response, http.StatusText(status), status)
}

// resetIfAborted is for HTTP/1.0, where a connection that closes normally marks the end of a complete response.
func resetIfAborted(response http.ResponseWriter) {
	cause := recover()
	if cause == nil {
		return
	}
	if connection, _, err := http.NewResponseController(response).Hijack(); err == nil {
		if secure, isSecure := connection.(*tls.Conn); isSecure {
			connection = secure.NetConn()
		}
		if tcp, isTCP := connection.(*net.TCPConn); isTCP {
			err = tcp.SetLinger(0)
		}
		if err = errors.Join(err, connection.Close()); err != nil {
			log.Printf("failed to reset a connection: %v", err)
		}
	}
	panic(cause)
}
