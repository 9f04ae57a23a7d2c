package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
)

// protocol is how the proxy talks to a backend.
type protocol struct {
	scheme string
	// HTTP/2 without TLS. gRPC requests use it anyway.
	h2c bool
}

// protocols has the values of `appProtocol` and of the annotations for the protocol of backends.
var protocols = map[string]protocol{
	"http":              {scheme: "http"},
	"kubernetes.io/ws":  {scheme: "http"},
	"https":             {scheme: "https"},
	"grpcs":             {scheme: "https"},
	"kubernetes.io/wss": {scheme: "https"},
	"grpc":              {scheme: "http", h2c: true},
	"kubernetes.io/h2c": {scheme: "http", h2c: true},
	"fastcgi":           {scheme: "fastcgi"},
}

// backend is a port of a Service.
type backend struct {
	// The URLs of the ready endpoints.
	endpoints []string
	h2c       bool
	// Certificates of pods do not have their addresses, and no known CA.
	isPod bool
	// The external name, which replaces the host of requests.
	host string
}

// resolve uses the `appProtocol` of the port if no protocol is configured.
func (objects *objects) resolve(namespace string, named networking.IngressBackend, configured protocol) (backend, error) {
	if named.Service == nil {
		return backend{}, errors.New("only Services can be backends")
	}
	service, wanted := objects.services[namespace+"/"+named.Service.Name], named.Service.Port
	if service == nil {
		return backend{}, fmt.Errorf("the Service `%s` does not exist", named.Service.Name)
	}
	isExternal := service.Spec.Type == core.ServiceTypeExternalName
	port, found := findPort(service, wanted)
	if !found && (!isExternal || wanted.Number == 0) {
		name := cmp.Or(wanted.Name, strconv.Itoa(int(wanted.Number)))
		return backend{}, fmt.Errorf("the Service `%s` has no TCP port `%s`", service.Name, name)
	}
	if port.AppProtocol != nil {
		configured = cmp.Or(configured, protocols[*port.AppProtocol])
	}
	if !isExternal {
		endpoints := objects.endpoints(service, port.Name, cmp.Or(configured.scheme, "http"))
		return backend{endpoints: endpoints, h2c: configured.h2c, isPod: true}, nil
	}
	host, number := service.Spec.ExternalName, cmp.Or(port.TargetPort.IntVal, port.Port, wanted.Number)
	if number == 443 {
		configured = cmp.Or(configured, protocols["https"])
	}
	return backend{endpoints: []string{endpointURL(cmp.Or(configured.scheme, "http"), host, number)}, h2c: configured.h2c, host: host}, nil
}

func findPort(service *core.Service, wanted networking.ServiceBackendPort) (core.ServicePort, bool) {
	for _, port := range service.Spec.Ports {
		isTCP := cmp.Or(port.Protocol, core.ProtocolTCP) == core.ProtocolTCP
		if isTCP && (port.Port == wanted.Number || wanted.Name != "" && port.Name == wanted.Name) {
			return port, true
		}
	}
	return core.ServicePort{}, false
}

// endpoints prefers the first IP family of the Service: with both, each pod would count twice.
func (objects *objects) endpoints(service *core.Service, portName, scheme string) []string {
	var primary, others []string
	for _, slice := range objects.slices[key(service)] {
		found := &others
		if families := service.Spec.IPFamilies; len(families) > 0 && string(families[0]) == string(slice.AddressType) {
			found = &primary
		}
		for _, port := range slice.Ports {
			if port.Port == nil || valueOr(port.Name, "") != portName {
				continue
			}
			for _, endpoint := range slice.Endpoints {
				if valueOr(endpoint.Conditions.Ready, true) && len(endpoint.Addresses) > 0 {
					*found = append(*found, endpointURL(scheme, endpoint.Addresses[0], *port.Port))
				}
			}
		}
	}
	if len(primary) == 0 {
		primary = others
	}
	slices.Sort(primary)
	return slices.Compact(primary)
}

func endpointURL(scheme, host string, port int32) string {
	return scheme + "://" + net.JoinHostPort(host, strconv.Itoa(int(port)))
}

func valueOr[T any](pointer *T, fallback T) T {
	if pointer == nil {
		return fallback
	}
	return *pointer
}
