package main

import (
	"cmp"
	"slices"

	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const class = "skipper"

// objects is a snapshot of the API. The keys of its maps are NAMESPACE/NAME.
type objects struct {
	// Those that name no other class. The oldest comes first, and wins conflicts.
	ingresses []*networking.Ingress
	secrets   map[string]*core.Secret
	services  map[string]*core.Service
	// By the key of their Service.
	slices map[string][]*discovery.EndpointSlice
}

func newObjects(all []any) *objects {
	found := &objects{
		secrets:  map[string]*core.Secret{},
		services: map[string]*core.Service{},
		slices:   map[string][]*discovery.EndpointSlice{},
	}
	for _, object := range all {
		switch it := object.(type) {
		case *networking.Ingress:
			named, former := it.Spec.IngressClassName, it.Annotations["kubernetes.io/ingress.class"]
			if (named == nil || *named == class) && (former == "" || former == class) {
				found.ingresses = append(found.ingresses, it)
			}
		case *core.Secret:
			found.secrets[key(it)] = it
		case *core.Service:
			found.services[key(it)] = it
		case *discovery.EndpointSlice:
			service := it.Namespace + "/" + it.Labels[discovery.LabelServiceName]
			found.slices[service] = append(found.slices[service], it)
		}
	}
	slices.SortFunc(found.ingresses, func(a, b *networking.Ingress) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(key(a), key(b)))
	})
	return found
}

func key(object meta.Object) string {
	return object.GetNamespace() + "/" + object.GetName()
}

// problem becomes a warning event of an Ingress.
type problem struct {
	ingress         *networking.Ingress
	reason, message string
}

const (
	reasonRefused     = "Refused"
	reasonIgnored     = "AnnotationIgnored"
	reasonBackend     = "InvalidBackend"
	reasonCertificate = "InvalidCertificate"
)
