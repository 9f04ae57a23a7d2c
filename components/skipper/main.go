// The ingress controller of the class `skipper`. It routes by the Ingress
// specification, forwards with Go's reverse proxy, and uses Skipper for the
// filters, predicates and load balancers of `zalando.org/*` annotations.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"log"
	"net/http"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	ingresses := watchIngresses()
	proxy := newProxy(ingresses.routes.Load)
	server, secure := newServer(":8080", proxy), newServer(":8443", proxy)
	secure.TLSConfig = &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return ingresses.certificates.Load().find(hello.ServerName), nil
	}}
	healthy := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	go func() { check(server.ListenAndServe()) }()
	go func() { check(secure.ListenAndServeTLS("", "")) }()
	go func() { check(http.ListenAndServe(":8081", healthy)) }()

	terminated, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	<-terminated.Done()
	check(server.Shutdown(context.Background()))
	check(secure.Shutdown(context.Background()))
}

func newServer(address string, handler http.Handler) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	// For gRPC without TLS.
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Addr:              address,
		Handler:           handler,
		Protocols:         &protocols,
		ReadHeaderTimeout: time.Minute,
		IdleTimeout:       time.Minute,
	}
}

func check(err error) {
	if err != nil && !errors.Is(err, http.ErrServerClosed) {
		log.Fatal(err)
	}
}
