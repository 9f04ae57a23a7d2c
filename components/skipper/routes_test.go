package main

import (
	"crypto/x509"
	"encoding/pem"
	"maps"
	"net"
	"slices"
	"testing"

	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestPrefixMatchesWholeElementsAndExactTheWholePath(t *testing.T) {
	it := newFixture(t, "a")
	it.ingress("root/ Prefix a", "exact/shop Exact a", "exact-slash/shop/ Exact a", "prefix/shop/cart Prefix a",
		"prefix-slash/shop/cart/ Prefix a", "literal/:id/* Prefix a")
	it.start()
	it.expect(
		"root/ a", "root/any/thing a",
		"exact/shop a", "exact/shop?x=1 a", "exact/shop/ 404", "exact/shop/cart 404", "exact/SHOP 404", "exact/other 404",
		"exact-slash/shop/ a", "exact-slash/shop 404",
		"prefix/shop/cart a", "prefix/shop/cart/ a", "prefix/shop/cart/1 a",
		"prefix/shop/carts 404", "prefix/shop/car 404", "prefix/shop 404", "prefix/Shop/cart 404",
		"prefix-slash/shop/cart a", "prefix-slash/shop/cart/ a", "prefix-slash/shop/cart/1 a", "prefix-slash/shop/carts 404",
		"literal/:id/* a", "literal/1/2 404",
	)
}

func TestExactAndThenTheLongestPathWinInAnyOrder(t *testing.T) {
	paths := []string{"h/ Prefix root", "h/shop Prefix shop", "h/shop/cart Prefix cart", "h/shop Exact exact"}
	for range 2 {
		together, apart := newFixture(t, "root", "shop", "cart", "exact"), newFixture(t, "root", "shop", "cart", "exact")
		together.ingress(paths...)
		for _, path := range paths {
			apart.ingress(path)
		}
		for _, it := range []*fixture{together, apart} {
			it.start()
			for range 10 {
				it.expect("h/shop exact", "h/shop/ shop", "h/shop/other shop", "h/shop/cart cart", "h/shop/cart/1 cart", "h/shops root")
			}
		}
		slices.Reverse(paths)
	}
}

func TestImplementationSpecificPathsCompeteByLength(t *testing.T) {
	it := newFixture(t, "other", "web", "api", "files", "solver")
	it.ingress("/ Prefix other")
	it.ingress("h/ ImplementationSpecific web", "h/api ImplementationSpecific api", "h/v[0-9]+/files ImplementationSpecific files")
	it.ingress("p/ Prefix web", "p/.well-known/acme-challenge/x ImplementationSpecific solver")
	it.ingress("r/(.*) ImplementationSpecific web", "r/api Prefix api")
	// Each change of an object builds a new table.
	for range 10 {
		it.start()
		it.expect("h/ web", "h/api api", "h/api/users api", "h/api.php api", "h/x/api web", "h/v2/files/a files",
			"p/.well-known/acme-challenge/x solver", "r/api api", "r/x web")
	}
}

func TestHostsAreMatchedBeforePaths(t *testing.T) {
	it := newFixture(t, "any", "wildcard", "named")
	it.ingress("/api/v1 Prefix any", "*.home.example/api Prefix wildcard", "a.home.example/ Prefix named", "c.home.example/c Prefix named")
	it.start()
	it.expect(
		"a.home.example/api/v1 named", "A.Home.Example:8080/ named", "a.home.example./ named", "https://a.home.example/ named",
		"b.home.example/api/v1 wildcard", "c.home.example/api wildcard",
		"x.b.home.example/api 404", "home.example/api 404", "xhome.example/api 404",
		"home.example/api/v1 any", "192.0.2.1/api/v1 any", "[fd00::1]:80/api/v1 any",
	)
}

func TestDefaultBackendGetsWhatNoRuleMatches(t *testing.T) {
	it := newFixture(t, "api", "own", "global")
	it.ingress("h/api Prefix api")
	own := it.ingress("own/api Prefix api")
	own.Spec.DefaultBackend, own.Spec.Rules = to("own"), append(own.Spec.Rules, networking.IngressRule{Host: "no-paths"})
	it.ingress().Spec.DefaultBackend = to("global")
	it.start()
	it.expect("h/api api", "h/x global", "unknown/ global", "own/api api", "own/x own", "no-paths/x own")
}

func TestOldestIngressWinsAndOtherClassesAreIgnored(t *testing.T) {
	it := newFixture(t, "old", "new")
	it.ingress("h/ Prefix old").Spec.IngressClassName = new("skipper")
	it.ingress("h/ Prefix new").Name = "a"
	it.ingress("field/ Prefix new").Spec.IngressClassName = new("nginx")
	it.ingress("annotation/ Prefix new").Annotations["kubernetes.io/ingress.class"] = "nginx"
	slices.Reverse(it.objects)
	it.start()
	it.expect("h/ old", "field/ 404", "annotation/ 404")
}

func TestPathWithoutBackendDoesNotFallToAShorterOne(t *testing.T) {
	it := newFixture(t, "web")
	it.service("empty")
	paths := it.ingress("h/ Prefix web", "h/a Prefix missing", "h/b Prefix empty", "h/c Prefix web", "h/d Prefix web", "h/e Prefix web").Spec.Rules[0].HTTP.Paths
	paths[3].Backend.Service.Port = networking.ServiceBackendPort{Number: 81}
	paths[4].Backend.Service.Port = networking.ServiceBackendPort{Name: "web"}
	paths[5].Backend = networking.IngressBackend{Resource: &core.TypedLocalObjectReference{Kind: "Bucket"}}
	it.start()
	it.expect("h/a 503", "h/b 503", "h/c 503", "h/d web", "h/e 503")
	it.expectProblem(reasonBackend, "the Service `missing` does not exist")
	it.expectProblem(reasonBackend, "no TCP port `81`")
	it.expectProblem(reasonBackend, "only Services")
}

func (it *fixture) answers(target string, count int) []string {
	seen := map[string]bool{}
	for range count {
		seen[it.answer(target)] = true
	}
	return slices.Sorted(maps.Keys(seen))
}

func TestRequestsGoToAllReadyEndpointsThatAcceptConnections(t *testing.T) {
	it := newFixture(t)
	// Nothing can listen at port 0.
	gone := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	it.service("web", it.backend(echo("a")), it.backend(echo("b")), gone).Spec.IPFamilies = []core.IPFamily{core.IPv4Protocol}
	it.slice("web", it.backend(echo("unready"))).Endpoints[0].Conditions.Ready = new(false)
	it.slice("web", it.backend(echo("second family"))).AddressType = discovery.AddressTypeIPv6
	it.service("gone", gone)
	it.ingress("h/ Prefix web", "gone/ Prefix gone")
	it.start()
	it.equal("answers", it.answers("h/", 12), []string{"a", "b"})
	it.expect("gone/ 502")
}

func TestExternalNameReplacesTheHost(t *testing.T) {
	it := newFixture(t)
	service := it.service("nas")
	service.Spec.Type, service.Spec.ExternalName = core.ServiceTypeExternalName, "localhost"
	service.Spec.Ports[0].TargetPort.IntVal = int32(it.backend(echo("nas")).(*net.TCPAddr).Port)
	it.ingress("h/files Prefix nas")
	it.start()
	response, _ := it.get("h/files")
	it.equal("request", response.Header.Get("Got"), "GET localhost /files HTTP/1.1")
	it.expect("h/other 404")
}

func TestCertificatesAreChosenByHost(t *testing.T) {
	it := newFixture(t)
	it.start()
	pair := it.secure.TLS.Certificates[0]
	it.objects = append(it.objects, &core.Secret{ObjectMeta: meta.ObjectMeta{Namespace: "default", Name: "tls"}, Data: map[string][]byte{
		core.TLSCertKey:       pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]}),
		core.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(pair.PrivateKey))}),
	}})
	it.ingress().Spec.TLS = []networking.IngressTLS{
		{Hosts: []string{"a.example", "*.b.example"}, SecretName: "tls"},
		{Hosts: []string{"c.example"}, SecretName: "missing"},
	}
	certificates, problems := newCertificates(newObjects(it.objects))
	for host, isKnown := range map[string]bool{"A.example": true, "x.b.example": true, "b.example": false, "c.example": false, "": false} {
		it.equal(host, certificates.find(host) != selfSigned(), isKnown)
	}
	it.status.problems = problems
	it.expectProblem(reasonCertificate, "`missing`")
}
