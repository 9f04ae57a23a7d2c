package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/zalando/skipper/eskip"
	"github.com/zalando/skipper/filters"
	"github.com/zalando/skipper/logging"
	"github.com/zalando/skipper/proxy/fastcgi"
	"github.com/zalando/skipper/routing"
)

// How often `<loopback>` may route a request again.
const maxLoops = 9

// forwarder finds the route of a request, runs its filters and calls its backend.
type forwarder struct {
	routes              func() *table
	pods, external, h2c *http.Transport
}

func newForwarder(routes func() *table) *forwarder {
	transport := func() *http.Transport {
		return &http.Transport{
			DialContext:           (&net.Dialer{Timeout: 3 * time.Second}).DialContext,
			TLSHandshakeTimeout:   10 * time.Second,
			ExpectContinueTimeout: time.Second,
			IdleConnTimeout:       20 * time.Second,
			MaxIdleConnsPerHost:   64,
			DisableCompression:    true,
			ForceAttemptHTTP2:     true,
		}
	}
	it := &forwarder{routes: routes, pods: transport(), external: transport(), h2c: transport()}
	it.pods.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	it.h2c.Protocols = &http.Protocols{}
	it.h2c.Protocols.SetUnencryptedHTTP2(true)
	return it
}

func (it *forwarder) RoundTrip(request *http.Request) (*http.Response, error) {
	return it.route(request, maxLoops)
}

func (it *forwarder) route(request *http.Request, loopsLeft int) (_ *http.Response, err error) {
	match := it.routes().find(request)
	switch {
	case loopsLeft < 0:
		return nil, errors.New("`<loopback>` routes form a loop")
	case match == nil:
		return complete(text(http.StatusNotFound, "Not Found")), nil
	case match.redirect != 0 && request.TLS == nil:
		location := "https://" + strings.TrimSuffix(request.Host, ":80") + request.URL.RequestURI()
		return complete(&http.Response{StatusCode: match.redirect, Header: http.Header{"Location": {location}}}), nil
	}
	endpoint := match.chooseEndpoint(request)
	exchange := &filterContext{
		request:    request,
		parameters: match.parameters,
		state:      map[string]any{},
		backend:    endpoint.Scheme + "://" + endpoint.Host,
		host:       cmp.Or(match.backend.host, request.Host),
	}
	var applied []*routing.RouteFilter
	for _, filter := range match.skipper.Filters {
		filter.Request(exchange)
		if applied = append(applied, filter); exchange.response != nil {
			break
		}
	}
	switch {
	case exchange.response != nil:
	case match.unavailable != "":
		exchange.response = text(http.StatusServiceUnavailable, match.unavailable)
	case match.skipper.BackendType == eskip.LoopBackend:
		exchange.response, err = it.route(request, loopsLeft-1)
	case endpoint.Host == "":
		exchange.response = &http.Response{StatusCode: http.StatusNotFound}
	default:
		exchange.response, err = it.call(match, endpoint, exchange)
	}
	if err != nil {
		return nil, err
	}
	complete(exchange.response)
	for _, filter := range slices.Backward(applied) {
		filter.Response(exchange)
	}
	return exchange.response, nil
}

// chooseEndpoint returns no host for routes without a backend.
func (match *match) chooseEndpoint(request *http.Request) routing.LBEndpoint {
	route := match.skipper
	if route.BackendType != eskip.LBBackend {
		return routing.LBEndpoint{Scheme: route.Scheme, Host: route.Host}
	}
	return route.LBAlgorithm.Apply(&routing.LBContext{Request: request, Route: route, LBEndpoints: route.LBEndpoints})
}

// call tries another endpoint if it cannot connect: the API learns late that a pod is gone.
func (it *forwarder) call(match *match, endpoint routing.LBEndpoint, exchange *filterContext) (*http.Response, error) {
	lifetime := exchange.request.Context()
	if timeout, found := exchange.state[filters.BackendTimeout].(time.Duration); found {
		limited, cancel := context.WithTimeout(lifetime, timeout)
		context.AfterFunc(lifetime, cancel)
		lifetime = limited
	}
	request := exchange.request.Clone(lifetime)
	request.Host = exchange.host
	response, err := it.send(match.backend, endpoint, request)
	// The transport has closed the body.
	if failure, found := errors.AsType[*net.OpError](err); found && failure.Op == "dial" && request.Body == nil {
		endpoints := match.skipper.LBEndpoints
		if at := slices.IndexFunc(endpoints, func(other routing.LBEndpoint) bool { return other.Host == endpoint.Host }); len(endpoints) > 1 {
			return it.send(match.backend, endpoints[(at+1)%len(endpoints)], request.Clone(lifetime))
		}
	}
	return response, err
}

func (it *forwarder) send(backend backend, endpoint routing.LBEndpoint, request *http.Request) (*http.Response, error) {
	if endpoint.Metrics != nil {
		endpoint.Metrics.IncInflightRequest()
		defer endpoint.Metrics.DecInflightRequest()
	}
	request.URL.Scheme, request.URL.Host = endpoint.Scheme, endpoint.Host
	isUpgrade := request.Header.Get("Upgrade") != ""
	switch {
	case endpoint.Scheme == "fastcgi":
		return sendFastCGI(request)
	case endpoint.Scheme == "http" && (backend.h2c || isGRPC(request)) && !isUpgrade:
		return it.h2c.RoundTrip(request)
	case backend.isPod:
		return it.pods.RoundTrip(request)
	}
	return it.external.RoundTrip(request)
}

func sendFastCGI(request *http.Request) (*http.Response, error) {
	script := cmp.Or(strings.TrimPrefix(request.URL.Path, "/"), "index.php")
	transport, err := fastcgi.NewRoundTripper(&logging.DefaultLog{}, request.URL.Host, script)
	if err != nil {
		return nil, err
	}
	// The client takes the server's name from a host with a port.
	if _, _, err := net.SplitHostPort(request.Host); err != nil {
		request.Host += ":" + request.URL.Port()
	}
	return transport.RoundTrip(request)
}

func text(status int, message string) *http.Response {
	header := http.Header{"Content-Type": {"text/plain; charset=utf-8"}}
	return &http.Response{StatusCode: status, Header: header, Body: io.NopCloser(strings.NewReader(message + "\n"))}
}

// complete adds what responses of filters lack.
func complete(response *http.Response) *http.Response {
	if response.Header == nil {
		response.Header = http.Header{}
	}
	if response.Body == nil {
		response.Body = http.NoBody
	}
	if response.Header.Get("Server") == "" {
		response.Header.Set("Server", "Skipper")
	}
	return response
}
