// Skipper as an ingress controller, with the filters that only change requests
// and responses. Upstream's program has filters that read files and run
// scripts. With those, every author of an Ingress could get this pod's token,
// which reads all Secrets.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"log"
	"net/http"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/zalando/skipper/dataclients/kubernetes"
	"github.com/zalando/skipper/eskip"
	"github.com/zalando/skipper/filters"
	"github.com/zalando/skipper/filters/builtin"
	"github.com/zalando/skipper/loadbalancer"
	"github.com/zalando/skipper/net"
	"github.com/zalando/skipper/predicates/primitive"
	"github.com/zalando/skipper/predicates/source"
	"github.com/zalando/skipper/predicates/traffic"
	"github.com/zalando/skipper/proxy"
	"github.com/zalando/skipper/routing"
)

var allowedFilters = strings.Fields(`
	setRequestHeader appendRequestHeader dropRequestHeader
	setResponseHeader appendResponseHeader dropResponseHeader
	setPath modPath setQuery dropQuery preserveHost
	redirectTo status inlineContent compress corsOrigin backendTimeout`)

func main() {
	ingresses := watchIngresses()
	server := &http.Server{
		Addr:              ":8080",
		Handler:           withForwardedHeaders(withUpgrades(newProxy())),
		ReadHeaderTimeout: time.Minute,
		IdleTimeout:       time.Minute,
	}
	secure := &http.Server{
		Addr:              ":8443",
		Handler:           server.Handler,
		ReadHeaderTimeout: time.Minute,
		IdleTimeout:       time.Minute,
		TLSConfig:         &tls.Config{GetCertificate: ingresses.certificate},
	}
	healthy := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	go func() { check(server.ListenAndServe()) }()
	go func() { check(secure.ListenAndServeTLS("", "")) }()
	go func() { check(http.ListenAndServe(":8081", healthy)) }()

	terminated, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	<-terminated.Done()
	check(server.Shutdown(context.Background()))
	check(secure.Shutdown(context.Background()))
}

// newProxy returns once the routes are loaded.
func newProxy() http.Handler {
	ingresses, err := kubernetes.New(kubernetes.Options{
		KubernetesInCluster:            true,
		KubernetesEnableEndpointslices: true,
		IngressClass:                   "^skipper$",
		DefaultLoadBalancerAlgorithm:   kubernetes.DefaultLoadBalancerAlgorithm,
	})
	check(err)
	all, allowed := builtin.MakeRegistry(), filters.Registry{}
	for _, name := range allowedFilters {
		allowed.Register(all[name])
	}
	endpoints := routing.NewEndpointRegistry(routing.RegistryOptions{})
	routes := routing.New(routing.Options{
		DataClients:     []routing.DataClient{ingresses},
		PollTimeout:     3 * time.Second,
		FilterRegistry:  allowed,
		Predicates:      []routing.PredicateSpec{primitive.NewTrue(), traffic.New(), source.NewClientIP()},
		PreProcessors:   []routing.PreProcessor{wildcards{}},
		PostProcessors:  []routing.PostProcessor{loadbalancer.NewAlgorithmProvider(), endpoints},
		SignalFirstLoad: true,
	})
	<-routes.FirstLoad()
	return proxy.WithParams(proxy.Params{
		Routing:                    routes,
		EndpointRegistry:           endpoints,
		Flags:                      proxy.PreserveHost,
		Timeout:                    3 * time.Second,
		AccessLogDisabled:          true,
		CustomHttpRoundTripperWrap: captureUpgrades,
	})
}

// wildcards repairs the invalid patterns that Skipper makes of hosts such as *.example.com.
type wildcards struct{}

func (wildcards) Do(routes []*eskip.Route) (repaired []*eskip.Route) {
	for _, original := range routes {
		route := *original
		if len(route.HostRegexps) == 1 {
			if rest, found := strings.CutPrefix(route.HostRegexps[0], "^(*"); found {
				route.HostRegexps = []string{"^([^.]+" + rest}
			} else {
				// The route with more predicates wins.
				route.Predicates = append([]*eskip.Predicate{{Name: "True"}}, route.Predicates...)
			}
		}
		repaired = append(repaired, &route)
	}
	return repaired
}

// withForwardedHeaders replaces what clients claim about themselves.
func withForwardedHeaders(next http.Handler) http.Handler {
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		for name := range request.Header {
			if strings.HasPrefix(name, "X-Forwarded-") || name == "Forwarded" || name == "X-Real-Ip" {
				request.Header.Del(name)
			}
		}
		headers := net.ForwardedHeaders{For: true, Host: true, Proto: "http"}
		if request.TLS != nil {
			headers.Proto = "https"
		}
		headers.Set(request)
		next.ServeHTTP(response, request)
	})
}

func check(err error) {
	if err != nil && !errors.Is(err, http.ErrServerClosed) {
		log.Fatal(err)
	}
}
