package main

import (
	"net/http"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
)

const (
	nginx     = "nginx.ingress.kubernetes.io/"
	traefik   = "traefik.ingress.kubernetes.io/"
	filter    = "zalando.org/skipper-filter"
	predicate = "zalando.org/skipper-predicate"
	custom    = "zalando.org/skipper-routes"
)

func TestIngressWithUnsupportedProtectionIsRefused(t *testing.T) {
	for _, test := range []struct{ name, value, reported string }{
		{nginx + "auth-type", "basic", "auth-type"},
		{nginx + "auth-url", "https://login.example", "auth-url"},
		{nginx + "auth-tls-secret", "default/ca", "auth-tls-secret"},
		{nginx + "whitelist-source-range", "10.0.0.0/8", "whitelist"},
		{nginx + "allowlist-source-range", "10.0.0.0/8", "allowlist"},
		{nginx + "denylist-source-range", "10.0.0.0/8", "denylist"},
		{nginx + "server-snippet", "deny all;", "snippet"},
		{"ingress.kubernetes.io/auth-secret", "users", "auth-secret"},
		{"nginx.org/basic-auth-secret", "users", "basic-auth"},
		{"haproxy.org/allow-list", "10.0.0.0/8", "allow-list"},
		{traefik + "router.middlewares", "default-auth@kubernetescrd", "middlewares"},
		{traefik + "router.tls.options", "default-mtls@kubernetescrd", "tls.options"},
		{traefik + "router.entrypoints", "vpn", "entrypoints"},
		{"zalando.org/ratelimit", `ratelimit(1, "1m")`, "ratelimit"},
		{"zalando.org/skipper-filters", `status(403)`, "no such annotation"},
		{filter, `basicAuth("/etc/passwd")`, "basicAuth"},
		{filter, `status(`, filter},
		{filter, `status("forbidden")`, "status"},
		{predicate, `Source("10.0.0.0/8")`, "Source"},
		{predicate, `ClientIP("10.0.0.0/88")`, "ClientIP"},
		{predicate, `PathRegexp("(")`, "missing closing"},
		{custom, `a: * -> static("/", "/var/run/secrets") -> <shunt>`, "static"},
		{custom, `a: * -> <dynamic>`, "dynamic"},
		{custom, `a: * -> <unknown, "http://a", "http://b">`, "backends"},
	} {
		t.Run(test.name, func(t *testing.T) {
			it := newFixture(t, "web")
			controller := it.service("skipper")
			controller.Namespace, controller.Status.LoadBalancer.Ingress = "kube-system", []core.LoadBalancerIngress{{IP: "192.0.2.1"}}
			open, protected := it.ingress("h/ Prefix web"), it.ingress("h/admin Prefix web", "h/api(/|$)(?!x) Prefix web")
			protected.Annotations[test.name], protected.Spec.DefaultBackend = test.value, to("web")
			it.start()
			it.expect("h/ web", "h/admin 503", "https://h/admin/users 503", "h//admin 503", "h/x/../admin 503", "h/%61dmin 503", "h/api/a 503", "other/ 503")
			it.expectProblem(reasonRefused, test.reported)
			it.equal("addresses", []int{len(it.status.addresses(open)), len(it.status.addresses(protected))}, []int{1, 0})
		})
	}
}

func TestPathThatIsNoRegularExpressionIsRefused(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("h/ Prefix web")
	it.ingress("h/api/(?!admin) ImplementationSpecific web")
	it.start()
	it.expect("h/ web", "h/api/users 503")
	it.expectProblem(reasonRefused, "no regular expression")
}

func TestOtherAnnotationsAreReportedOnlyIfMeantForAController(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("h/ Prefix web").Annotations = map[string]string{
		nginx + "rewrite-target": "/", nginx + "cors-allow-origin": "*", "zalando.org/skipper-loadbalancer": "best",
		nginx + "enable-global-auth": "false", nginx + "auth-url": "", traefik + "router.entrypoints": "web, websecure",
		"cert-manager.io/cluster-issuer": "auth", "example.com/author": "anna",
	}
	it.start()
	it.expect("h/ web")
	it.equal("events", len(it.status.problems), 1)
	it.expectProblem(reasonIgnored, ": `"+nginx+"cors-allow-origin`, `"+nginx+"rewrite-target`, `zalando.org/skipper-loadbalancer`")
}

func TestHTTPIsRedirectedOnRequest(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("skipper/ Prefix web").Annotations["zalando.org/skipper-ingress-redirect"] = "true"
	it.ingress("code/ Prefix web").Annotations = map[string]string{"zalando.org/skipper-ingress-redirect": "true", "zalando.org/skipper-ingress-redirect-code": "301"}
	it.ingress("off/ Prefix web").Annotations["zalando.org/skipper-ingress-redirect"] = "false"
	it.ingress("forced/ Prefix web").Annotations[nginx+"force-ssl-redirect"] = "true"
	it.ingress("traefik/ Prefix web").Annotations[traefik+"router.entrypoints"] = "websecure"
	some := it.ingress("tls/ Prefix web", "plain/ Prefix web")
	some.Annotations[nginx+"ssl-redirect"], some.Spec.TLS = "true", []networking.IngressTLS{{Hosts: []string{"tls"}}}
	it.start()
	it.expect("skipper/ 308", "https://skipper/ web", "code/ 301", "off/ web", "forced/ 308", "traefik/ 308", "tls/ 308", "plain/ web")
	response, _ := it.get("skipper/a%2Fb?c=d", "X-Forwarded-Proto: https")
	it.equal("location", response.Header.Get("Location"), "https://skipper/a%2Fb?c=d")
}

func TestEveryAllowedFilterWorks(t *testing.T) {
	tests := []struct{ filters, header, expected string }{
		{`setRequestHeader("A", "${request.host}")`, "Got-A", "h"},
		{`setRequestHeader("Host", "inner")`, "Got", "GET inner /p?q=1 HTTP/1.1"},
		{`appendRequestHeader("A", "2")`, "Got-A", "1,2"},
		{`dropRequestHeader("A")`, "Got-A", ""},
		{`setResponseHeader("B", "first") -> setResponseHeader("B", "second")`, "B", "first"},
		{`appendResponseHeader("Got-A", "3")`, "Got-A", "1,3"},
		{`dropResponseHeader("Got")`, "Got", ""},
		{`setPath("/new")`, "Got", "GET h /new?q=1 HTTP/1.1"},
		{`modPath("^/p", "/v1/p")`, "Got", "GET h /v1/p?q=1 HTTP/1.1"},
		{`setQuery("q", "2")`, "Got", "GET h /p?q=2 HTTP/1.1"},
		{`dropQuery("q")`, "Got", "GET h /p HTTP/1.1"},
		{`preserveHost("false") -> preserveHost("true")`, "Got", "GET h /p?q=1 HTTP/1.1"},
		{`redirectTo(302, "/login")`, "Location", "https://h/login?q=1"},
		{`status(418)`, "Status", "418 I'm a teapot"},
		{`inlineContent("text", "text/x-own")`, "Content-Type", "text/x-own"},
		{`compress()`, "Content-Encoding", "gzip"},
		{`corsOrigin()`, "Access-Control-Allow-Origin", "*"},
		{`backendTimeout("1ns")`, "Status", "504 Gateway Timeout"},
		{`backendTimeout("1h")`, "Status", "200 OK"},
	}
	untested := strings.Join(allowedFilters, "( ") + "("
	for _, test := range tests {
		it := newFixture(t, "web")
		it.ingress("h/ Prefix web").Annotations[filter] = test.filters
		it.start()
		response, _ := it.get("h/p?q=1", "A: 1", "Accept-Encoding: gzip")
		response.Header.Set("Status", response.Status)
		it.equal(test.filters, strings.Join(response.Header.Values(test.header), ","), test.expected)
		untested = strings.Replace(untested, test.filters[:strings.Index(test.filters, "(")+1], "", 1)
	}
	if strings.TrimSpace(untested) != "" {
		t.Error("filters without a test:", untested)
	}
}

func TestPredicatesChooseAmongEqualPaths(t *testing.T) {
	it := newFixture(t, "stable", "canary", "heavy")
	it.ingress("h/ Prefix stable")
	it.ingress("h/ ImplementationSpecific canary").Annotations[predicate] = `Header("Canary", "yes") && Method("GET")`
	it.ingress("h/ Prefix heavy").Annotations[predicate] = `Header("Heavy", "yes") && Weight(5)`
	it.ingress("near/ Prefix stable").Annotations[predicate] = `ClientIP("127.0.0.0/8")`
	far := it.ingress("far/ Prefix stable")
	far.Annotations[predicate], far.Spec.DefaultBackend = `ClientIP("192.0.2.0/24")`, to("stable")
	it.start()
	it.expect("h/ stable", "near/ stable", "far/ 404")
	it.equal("canary", it.answer("h/", "Canary: yes"), "canary")
	it.equal("heavy", it.answer("h/", "Canary: yes", "Heavy: yes"), "heavy")
	it.equal("claimed address", it.answer("far/", "X-Forwarded-For: 192.0.2.1"), "404")
}

func TestRoutesOfAnAnnotationApplyBelowThePathsOfTheIngress(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("h/app ImplementationSpecific web").Annotations[custom] = `
		text: PathRegexp("/text") -> inlineContent("inline") -> <shunt>;
		hidden: PathSubtree("/app/hidden") -> <shunt>;
		user: Path("/app/user/:name") -> setPath("/app/${name}") -> <loopback>;
		loop: Path("/app/loop") -> <loopback>;
		url: Path("/app/url") -> "http://` + it.backend(echo("url")).String() + `"`
	it.start()
	it.expect("h/app web", "h/app/text inline", "h/text 404", "h/app/hidden/a 404", "h/app/user/text inline", "h/app/user/anna web", "h/app/loop 502", "h/app/url url")
}

func TestPathModeChangesImplementationSpecificPaths(t *testing.T) {
	const mode = "zalando.org/skipper-ingress-path-mode"
	it := newFixture(t, "web")
	it.ingress("prefix/api ImplementationSpecific web").Annotations[mode] = "path-prefix"
	it.ingress("regexp/api ImplementationSpecific web").Annotations[mode] = "path-regexp"
	it.ingress("replaced/api Prefix web").Annotations = map[string]string{mode: "path-prefix", predicate: `Path("/other")`}
	it.start()
	it.expect("prefix/api/a web", "prefix/apis 404", "regexp/v1/api web", "regexp/v1 404", "replaced/other web", "replaced/api 404")
}

func TestBackendsOfOnePathShareRequestsByWeight(t *testing.T) {
	it := newFixture(t, "a", "b", "c")
	even := it.ingress("even/ Prefix a", "even/ Prefix b", "even/ Prefix c")
	weighted := it.ingress("weighted/ Prefix a", "weighted/ Prefix b", "weighted/ Prefix c")
	weighted.Annotations["zalando.org/backend-weights"] = `{"a": 0, "b": 100}`
	it.start()
	it.equal("even", it.answers("even/", 200), []string{"a", "b", "c"})
	it.equal("weighted", it.answers("weighted/", 20), []string{"b"})
	for index, expected := range []float64{0.75, 0, 1} {
		it.equal("skipped", skipProbability(even.Spec.Rules[0].HTTP.Paths, index, map[string]float64{"a": 1, "b": 3}), expected)
	}
}

func TestLoadBalancerAlgorithmsWork(t *testing.T) {
	for algorithm, count := range map[string]int{"roundRobin": 2, "random": 2, "powerOfRandomNChoices": 2, "consistentHash": 1} {
		it := newFixture(t)
		it.service("web", it.backend(echo("a")), it.backend(echo("b")))
		it.ingress("h/ Prefix web").Annotations["zalando.org/skipper-loadbalancer"] = algorithm
		it.start()
		it.equal(algorithm, len(it.answers("h/", 100)), count)
		it.equal(algorithm, must(it.open(http.MethodHead, "h/")).StatusCode, http.StatusOK)
	}
}

func TestRouteDeniesClientsThatThePredicateExcludes(t *testing.T) {
	it := newFixture(t, "web")
	it.ingress("h/ Prefix web")
	for path, clients := range map[string]string{"near": "127.0.0.0/8", "far": "192.0.2.0/24"} {
		it.ingress("h/" + path + " Prefix web").Annotations = map[string]string{
			predicate: `ClientIP("` + clients + `")`, custom: `deny: * -> status(403) -> <shunt>`,
		}
	}
	it.start()
	it.expect("h/near web", "h/far 403")
}
