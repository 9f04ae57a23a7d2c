package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"log"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	networkingclient "k8s.io/client-go/kubernetes/typed/networking/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

// ingresses provides certificates and addresses. Skipper writes no address, downloads
// all Secrets at every poll, knows no wildcards, and never forgets a certificate.
type ingresses struct {
	client                     *networkingclient.NetworkingV1Client
	objects, secrets, services cache.Store
	changed                    chan struct{}
	byHost                     atomic.Pointer[map[string]*tls.Certificate]
}

func watchIngresses() *ingresses {
	config, err := rest.InClusterConfig()
	check(err)
	all := &ingresses{client: networkingclient.NewForConfigOrDie(config), changed: make(chan struct{}, 1)}
	api := coreclient.NewForConfigOrDie(config).RESTClient()
	all.objects = all.watch(all.client.RESTClient(), "ingresses", "", &networking.Ingress{})
	all.secrets = all.watch(api, "secrets", "type=kubernetes.io/tls", &core.Secret{})
	all.services = all.watch(api, "services", "metadata.name=skipper", &core.Service{})
	all.loadCertificates()
	go func() {
		for range all.changed {
			all.loadCertificates()
			all.writeAddresses()
		}
	}()
	return all
}

func (all *ingresses) watch(client cache.Getter, resource, selector string, kind runtime.Object) cache.Store {
	notify := func(any) {
		select {
		case all.changed <- struct{}{}:
		default:
		}
	}
	store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(client, resource, "", fields.ParseSelectorOrDie(selector)),
		ObjectType:    kind,
		ResyncPeriod:  time.Minute,
		Handler:       cache.ResourceEventHandlerFuncs{AddFunc: notify, DeleteFunc: notify, UpdateFunc: func(_, it any) { notify(it) }},
	})
	go informer.RunWithContext(context.Background())
	cache.WaitForCacheSync(nil, informer.HasSynced)
	return store
}

// own returns those that name no other class, the oldest last.
func (all *ingresses) own() (own []*networking.Ingress) {
	for _, object := range all.objects.List() {
		ingress := object.(*networking.Ingress)
		class, former := ingress.Spec.IngressClassName, ingress.Annotations["kubernetes.io/ingress.class"]
		if (class == nil || *class == "skipper") && (former == "" || former == "skipper") {
			own = append(own, ingress)
		}
	}
	slices.SortFunc(own, func(a, b *networking.Ingress) int { return b.CreationTimestamp.Compare(a.CreationTimestamp.Time) })
	return own
}

func (all *ingresses) loadCertificates() {
	byHost := map[string]*tls.Certificate{}
	for _, ingress := range all.own() {
		for _, entry := range ingress.Spec.TLS {
			name := ingress.Namespace + "/" + entry.SecretName
			var data map[string][]byte
			if secret, found, _ := all.secrets.GetByKey(name); found {
				data = secret.(*core.Secret).Data
			}
			certificate, err := tls.X509KeyPair(data[core.TLSCertKey], data[core.TLSPrivateKeyKey])
			if err != nil {
				log.Printf("%s is no Secret of the type kubernetes.io/tls with a certificate: %v", name, err)
				continue
			}
			if len(entry.Hosts) == 0 {
				byHost[""] = &certificate
			}
			for _, host := range entry.Hosts {
				byHost[host] = &certificate
			}
		}
	}
	all.byHost.Store(&byHost)
}

func (all *ingresses) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	host, byHost := strings.ToLower(hello.ServerName), *all.byHost.Load()
	_, domain, _ := strings.Cut(host, ".")
	return cmp.Or(byHost[host], byHost["*."+domain], byHost[""]), nil
}

func (all *ingresses) writeAddresses() {
	var addresses []networking.IngressLoadBalancerIngress
	if service, found, _ := all.services.GetByKey("kube-system/skipper"); found {
		for _, it := range service.(*core.Service).Status.LoadBalancer.Ingress {
			addresses = append(addresses, networking.IngressLoadBalancerIngress{IP: it.IP, Hostname: it.Hostname})
		}
	}
	for _, ingress := range all.own() {
		if reflect.DeepEqual(ingress.Status.LoadBalancer.Ingress, addresses) {
			continue
		}
		ingress = ingress.DeepCopy()
		ingress.Status.LoadBalancer.Ingress = addresses
		if _, err := all.client.Ingresses(ingress.Namespace).UpdateStatus(context.Background(), ingress, meta.UpdateOptions{}); err != nil {
			log.Print(err)
		}
	}
}
