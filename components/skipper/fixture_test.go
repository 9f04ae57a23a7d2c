package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// fixture is the proxy with real backends, and the objects that it would get from the API.
type fixture struct {
	*testing.T
	objects        []any
	status         *status
	server, secure *httptest.Server
}

func newFixture(t *testing.T, services ...string) *fixture {
	it := &fixture{T: t}
	for _, name := range services {
		it.service(name, it.backend(echo(name)))
	}
	return it
}

// echo answers with its name, and describes the request in headers.
func echo(name string) http.HandlerFunc {
	return func(response http.ResponseWriter, request *http.Request) {
		for header, values := range request.Header {
			response.Header()["Got-"+header] = values
		}
		response.Header().Set("Got", fmt.Sprint(request.Method, " ", request.Host, " ", request.RequestURI, " ", request.Proto))
		io.WriteString(response, name)
	}
}

func (it *fixture) backend(handler http.HandlerFunc) net.Addr {
	server := httptest.NewUnstartedServer(nil)
	server.Config = newServer("", handler)
	server.Start()
	it.Cleanup(server.Close)
	return server.Listener.Addr()
}

func (it *fixture) listen() net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	it.Cleanup(func() { listener.Close() })
	return listener
}

// service adds a Service with the port 80, which is named `web`.
func (it *fixture) service(name string, endpoints ...net.Addr) *core.Service {
	service := &core.Service{
		ObjectMeta: meta.ObjectMeta{Namespace: "default", Name: name},
		Spec:       core.ServiceSpec{Ports: []core.ServicePort{{Name: "web", Port: 80}}},
	}
	it.objects = append(it.objects, service)
	for _, endpoint := range endpoints {
		it.slice(name, endpoint)
	}
	return service
}

func (it *fixture) slice(service string, endpoint net.Addr) *discovery.EndpointSlice {
	address := endpoint.(*net.TCPAddr)
	slice := &discovery.EndpointSlice{
		ObjectMeta:  meta.ObjectMeta{Namespace: "default", Labels: map[string]string{discovery.LabelServiceName: service}},
		AddressType: discovery.AddressTypeIPv4,
		Ports:       []discovery.EndpointPort{{Name: new("web"), Port: new(int32(address.Port))}},
		Endpoints:   []discovery.Endpoint{{Addresses: []string{address.IP.String()}}},
	}
	it.objects = append(it.objects, slice)
	return slice
}

func to(service string) *networking.IngressBackend {
	return &networking.IngressBackend{Service: &networking.IngressServiceBackend{Name: service, Port: networking.ServiceBackendPort{Number: 80}}}
}

// ingress adds an Ingress that is newer than the others. Each path is "HOST/PATH TYPE SERVICE".
func (it *fixture) ingress(paths ...string) *networking.Ingress {
	number := len(it.objects)
	ingress := &networking.Ingress{ObjectMeta: meta.ObjectMeta{
		Namespace:         "default",
		Name:              fmt.Sprint("ingress-", number),
		CreationTimestamp: meta.NewTime(time.Unix(int64(number), 0)),
		Annotations:       map[string]string{},
	}}
	rules := &ingress.Spec.Rules
	for _, text := range paths {
		words := strings.Fields(text)
		host, path, _ := strings.Cut(words[0], "/")
		if len(*rules) == 0 || (*rules)[len(*rules)-1].Host != host {
			*rules = append(*rules, networking.IngressRule{Host: host})
			(*rules)[len(*rules)-1].HTTP = &networking.HTTPIngressRuleValue{}
		}
		rule := (*rules)[len(*rules)-1].HTTP
		rule.Paths = append(rule.Paths, networking.HTTPIngressPath{Path: "/" + path, PathType: new(networking.PathType(words[1])), Backend: *to(words[2])})
	}
	it.objects = append(it.objects, ingress)
	return ingress
}

func (it *fixture) start() {
	objects := newObjects(it.objects)
	routes, problems := newTable(objects)
	it.status = &status{objects, problems}
	proxy := newProxy(func() *table { return routes })
	it.server, it.secure = httptest.NewUnstartedServer(nil), httptest.NewUnstartedServer(nil)
	it.server.Config, it.secure.Config = newServer("", proxy), newServer("", proxy)
	it.secure.EnableHTTP2 = true
	it.server.Start()
	it.secure.StartTLS()
	it.Cleanup(it.server.Close)
	it.Cleanup(it.secure.Close)
}

// open sends a request for "[https://]HOST/PATH" with headers of the form "NAME: VALUE". HTTPS uses HTTP/2.
func (it *fixture) open(method, target string, headers ...string) (*http.Response, error) {
	server := it.server
	target, isSecure := strings.CutPrefix(target, "https://")
	if isSecure {
		server = it.secure
	}
	host, path, _ := strings.Cut(target, "/")
	request := must(http.NewRequestWithContext(it.Context(), method, server.URL+"/"+path, nil))
	request.Host = host
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Add(name, value)
	}
	return server.Client().Transport.RoundTrip(request)
}

func (it *fixture) get(target string, headers ...string) (*http.Response, string) {
	response := must(it.open(http.MethodGet, target, headers...))
	defer response.Body.Close()
	return response, string(must(io.ReadAll(response.Body)))
}

// answer returns the body of a response with the status 200, or else the status.
func (it *fixture) answer(target string, headers ...string) string {
	response, body := it.get(target, headers...)
	if response.StatusCode != http.StatusOK {
		return fmt.Sprint(response.StatusCode)
	}
	return body
}

// expect takes lines of the form "TARGET ANSWER".
func (it *fixture) expect(lines ...string) {
	it.Helper()
	for _, line := range lines {
		target, expected, _ := strings.Cut(line, " ")
		it.equal(target, it.answer(target), expected)
	}
}

func (it *fixture) equal(what string, got, expected any) {
	it.Helper()
	if fmt.Sprint(got) != fmt.Sprint(expected) {
		it.Errorf("%s: got %v, expected %v", what, got, expected)
	}
}

func (it *fixture) expectProblem(reason, text string) {
	it.Helper()
	for _, problem := range it.status.problems {
		if event := problem.event(); event.Reason == reason && strings.Contains(event.Message, text) {
			return
		}
	}
	it.Errorf("no event %s with %q among %v", reason, text, it.status.problems)
}

// dial connects to the proxy, and sends a text.
func (it *fixture) dial(request string) net.Conn {
	connection := must(net.Dial("tcp", it.server.Listener.Addr().String()))
	it.Cleanup(func() { connection.Close() })
	must(io.WriteString(connection, request))
	return connection
}

func (it *fixture) clientTLS() *tls.Config {
	return it.secure.Client().Transport.(*http.Transport).TLSClientConfig
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
