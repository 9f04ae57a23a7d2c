package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	networking "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

// Events expire after an hour, so those of lasting problems are created again.
const eventInterval = 10 * time.Minute

// ingresses keeps routes and certificates up to date, and reports addresses and problems to the API.
type ingresses struct {
	core, networking                   *rest.RESTClient
	objects, secrets, services, slices cache.Store
	changed, loaded                    chan struct{}

	routes       atomic.Pointer[table]
	certificates atomic.Pointer[certificates]
	status       atomic.Pointer[status]
	// When each event was last created, by its name.
	reported map[string]time.Time
}

// status is what the API should show.
type status struct {
	*objects
	problems []problem
}

// watchIngresses returns once routes and certificates are loaded.
func watchIngresses() *ingresses {
	config, err := rest.InClusterConfig()
	check(err)
	all := &ingresses{
		core:       newClient(*config, "/api", core.SchemeGroupVersion),
		networking: newClient(*config, "/apis", networking.SchemeGroupVersion),
		changed:    make(chan struct{}, 1),
		loaded:     make(chan struct{}, 1),
	}
	all.objects = all.watch(all.networking, "ingresses", "", &networking.Ingress{})
	all.secrets = all.watch(all.core, "secrets", "type=kubernetes.io/tls", &core.Secret{})
	all.services = all.watch(all.core, "services", "", &core.Service{})
	all.slices = all.watch(newClient(*config, "/apis", discovery.SchemeGroupVersion), "endpointslices", "", &discovery.EndpointSlice{})
	all.load()
	go func() {
		for range all.changed {
			all.load()
		}
	}()
	// A slow API must not delay routes.
	go func() {
		for range all.loaded {
			all.writeAddresses(all.status.Load())
			all.writeEvents(all.status.Load().problems)
		}
	}()
	return all
}

// newClient knows three API groups. The typed clients would add all others to the program.
func newClient(config rest.Config, path string, version schema.GroupVersion) *rest.RESTClient {
	scheme := runtime.NewScheme()
	check(errors.Join(core.AddToScheme(scheme), networking.AddToScheme(scheme), discovery.AddToScheme(scheme)))
	config.APIPath, config.GroupVersion = path, &version
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	client, err := rest.RESTClientFor(&config)
	check(err)
	return client
}

func (all *ingresses) watch(client cache.Getter, resource, selector string, kind runtime.Object) cache.Store {
	changed := func(any) { notify(all.changed) }
	store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(client, resource, "", fields.ParseSelectorOrDie(selector)),
		ObjectType:    kind,
		ResyncPeriod:  time.Minute,
		Handler:       cache.ResourceEventHandlerFuncs{AddFunc: changed, DeleteFunc: changed, UpdateFunc: func(_, it any) { changed(it) }},
	})
	go informer.RunWithContext(context.Background())
	cache.WaitForCacheSync(nil, informer.HasSynced)
	return store
}

func notify(channel chan<- struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}

func (all *ingresses) load() {
	objects := newObjects(slices.Concat(all.objects.List(), all.secrets.List(), all.services.List(), all.slices.List()))
	routes, ofRoutes := newTable(objects)
	certificates, ofCertificates := newCertificates(objects)
	all.routes.Store(routes)
	all.certificates.Store(certificates)
	all.status.Store(&status{objects, slices.Concat(ofRoutes, ofCertificates)})
	notify(all.loaded)
}

// addresses returns the addresses of the controller's Service, and none for a refused Ingress.
func (status *status) addresses(ingress *networking.Ingress) (addresses []networking.IngressLoadBalancerIngress) {
	isRefusal := func(it problem) bool { return it.ingress == ingress && it.reason == reasonRefused }
	service := status.services["kube-system/skipper"]
	if service == nil || slices.ContainsFunc(status.problems, isRefusal) {
		return nil
	}
	for _, it := range service.Status.LoadBalancer.Ingress {
		addresses = append(addresses, networking.IngressLoadBalancerIngress{IP: it.IP, Hostname: it.Hostname})
	}
	return addresses
}

func (all *ingresses) writeAddresses(status *status) {
	for _, ingress := range status.ingresses {
		addresses := status.addresses(ingress)
		if reflect.DeepEqual(ingress.Status.LoadBalancer.Ingress, addresses) {
			continue
		}
		ingress = ingress.DeepCopy()
		ingress.Status.LoadBalancer.Ingress = addresses
		request := all.networking.Put().Namespace(ingress.Namespace).Resource("ingresses").Name(ingress.Name).SubResource("status")
		// After a conflict, the newer object causes another attempt.
		if err := request.Body(ingress).Do(context.Background()).Error(); err != nil && !apierrors.IsConflict(err) {
			log.Printf("failed to write the address of %s: %v", key(ingress), err)
		}
	}
}

func (all *ingresses) writeEvents(problems []problem) {
	reported := map[string]time.Time{}
	for _, problem := range problems {
		event := problem.event()
		if last := all.reported[event.Name]; time.Since(last) < eventInterval {
			reported[event.Name] = last
			continue
		}
		log.Printf("%s: %s", key(problem.ingress), problem.message)
		err := all.core.Post().Namespace(event.Namespace).Resource("events").Body(event).Do(context.Background()).Error()
		if err != nil && !apierrors.IsAlreadyExists(err) {
			log.Printf("failed to create the event: %v", err)
			continue
		}
		reported[event.Name] = time.Now()
	}
	all.reported = reported
}

// event has the same name on all controllers, so only one of them creates it.
func (problem problem) event() *core.Event {
	ingress, now := problem.ingress, meta.Now()
	hash := sha256.Sum256([]byte(string(ingress.UID) + problem.message))
	prefix := strings.TrimRight(ingress.Name[:min(len(ingress.Name), 200)], ".-")
	return &core.Event{
		ObjectMeta: meta.ObjectMeta{Namespace: ingress.Namespace, Name: fmt.Sprintf("%s.%x", prefix, hash[:8])},
		InvolvedObject: core.ObjectReference{
			APIVersion: networking.SchemeGroupVersion.String(),
			Kind:       "Ingress",
			Namespace:  ingress.Namespace,
			Name:       ingress.Name,
			UID:        ingress.UID,
		},
		Type:           core.EventTypeWarning,
		Reason:         problem.reason,
		Message:        problem.message,
		Source:         core.EventSource{Component: class},
		FirstTimestamp: now,
		LastTimestamp:  now,
		Count:          1,
	}
}
