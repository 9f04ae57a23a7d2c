package main

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"

	"github.com/dimfeld/httppath"
	"github.com/zalando/skipper/eskip"
	"github.com/zalando/skipper/routing"
	networking "k8s.io/api/networking/v1"
)

// table has the routes of all Ingresses by the keys of `hostKeys`, in the order in which they are tried.
type table struct {
	rules, defaults map[string][]*route
}

type route struct {
	path pathMatcher
	// Decides between equal paths: the route with more predicates wins.
	weight int
	// The probability that a matching request skips the route, for the next backend of the same path.
	skip float64
	// The status of redirects to HTTPS, or 0.
	redirect int
	// Has predicates, filters and the load balancer.
	compiled *routing.Routing
	backend  backend
	// If set, the route answers with this text and 503 instead of calling a backend.
	unavailable string
}

// match is a route that accepts a request.
type match struct {
	*route
	skipper    *routing.Route
	parameters map[string]string
}

// find matches hosts before paths, and all rules before default backends.
func (table *table) find(request *http.Request) *match {
	path, hosts := httppath.Clean(request.URL.Path), hostKeys(request.Host)
	for _, byHost := range []map[string][]*route{table.rules, table.defaults} {
		for _, host := range hosts {
			for _, route := range byHost[host] {
				if !route.path.matches(path) || rand.Float64() < route.skip {
					continue
				}
				if skipper, parameters := route.compiled.Route(request); skipper != nil {
					return &match{route, skipper, parameters}
				}
			}
		}
	}
	return nil
}

func newTable(objects *objects) (*table, []problem) {
	all := &table{rules: map[string][]*route{}, defaults: map[string][]*route{}}
	var problems []problem
	var lastResorts []*route
	for _, ingress := range objects.ingresses {
		converted := convert(objects, ingress)
		problems = append(problems, converted.problems...)
		for host, routes := range converted.rules {
			all.rules[host] = append(all.rules[host], routes...)
		}
		if converted.fallback == nil {
			continue
		}
		if len(ingress.Spec.Rules) == 0 {
			all.defaults[""] = append(all.defaults[""], converted.fallback)
		}
		for _, rule := range ingress.Spec.Rules {
			all.defaults[rule.Host] = append(all.defaults[rule.Host], converted.fallback)
		}
		lastResorts = append(lastResorts, converted.fallback)
	}
	all.defaults[""] = append(all.defaults[""], lastResorts...)
	for _, routes := range all.rules {
		slices.SortStableFunc(routes, func(a, b *route) int {
			return cmp.Or(comparePaths(a.path, b.path), cmp.Compare(b.weight, a.weight))
		})
	}
	return all, problems
}

// conversion turns one Ingress into routes.
type conversion struct {
	objects  *objects
	ingress  *networking.Ingress
	settings *settings

	rules    map[string][]*route
	fallback *route
	problems []problem
}

func convert(objects *objects, ingress *networking.Ingress) *conversion {
	settings, err := readSettings(ingress)
	it := &conversion{objects: objects, ingress: ingress, settings: settings, rules: map[string][]*route{}}
	if err == nil {
		err = it.serve()
	}
	if err != nil {
		it.refuse(err)
	} else if len(settings.ignored) > 0 {
		it.report(reasonIgnored, "these annotations or their values are not supported, and have no effect: "+strings.Join(settings.ignored, ", "))
	}
	return it
}

func (it *conversion) report(reason, message string) {
	if problem := (problem{it.ingress, reason, message}); !slices.Contains(it.problems, problem) {
		it.problems = append(it.problems, problem)
	}
}

// paths gives all requests of a rule without paths to the default backend.
func (it *conversion) paths(rule networking.IngressRule) []networking.HTTPIngressPath {
	switch {
	case rule.HTTP != nil:
		return rule.HTTP.Paths
	case it.ingress.Spec.DefaultBackend != nil:
		return []networking.HTTPIngressPath{{Backend: *it.ingress.Spec.DefaultBackend}}
	}
	return nil
}

// refuse keeps the paths of the Ingress. Without them, requests could reach the same backend by a shorter, open path.
func (it *conversion) refuse(reason error) {
	it.report(reasonRefused, "the Ingress answers 503 instead of being served without protection: "+reason.Error()+
		". Correct or remove that, or set `ingressClassName` to a controller that supports it")
	compiled, err := compile(&eskip.Route{BackendType: eskip.ShuntBackend})
	check(err)
	refusal := func(path pathMatcher) *route {
		return &route{path: path, compiled: compiled, unavailable: "the Ingress is refused; `kubectl describe ingress` says why"}
	}
	clear(it.rules)
	for _, rule := range it.ingress.Spec.Rules {
		for _, path := range it.paths(rule) {
			it.rules[rule.Host] = append(it.rules[rule.Host], refusal(newRefusalMatcher(path, it.settings.pathMode)))
		}
	}
	if it.ingress.Spec.DefaultBackend != nil {
		it.fallback = refusal(prefixMatcher("/"))
	}
}

func (it *conversion) serve() (err error) {
	for _, rule := range it.ingress.Spec.Rules {
		paths := it.paths(rule)
		for index, path := range paths {
			routes, err := it.routesOf(rule.Host, path, skipProbability(paths, index, it.settings.weights))
			if err != nil {
				return err
			}
			it.rules[rule.Host] = append(it.rules[rule.Host], routes...)
		}
	}
	if backend := it.ingress.Spec.DefaultBackend; backend != nil {
		it.fallback, err = it.routeTo(*backend, route{path: prefixMatcher("/"), redirect: it.settings.redirect(it.ingress, "")})
	}
	return err
}

// routesOf returns the routes of the annotation `skipper-routes` below a path, and then the route to its backend.
func (it *conversion) routesOf(host string, path networking.HTTPIngressPath, skip float64) (routes []*route, err error) {
	template := route{redirect: it.settings.redirect(it.ingress, host)}
	if template.path, err = newPathMatcher(path, it.settings.pathMode); err != nil {
		return nil, err
	}
	for _, definition := range it.settings.routes {
		custom, err := template.with(definition)
		if err != nil {
			return nil, err
		}
		routes = append(routes, custom)
	}
	// In this mode, Skipper lets a path among the predicates replace the path of the rule.
	if it.settings.pathMode == pathPrefix && slices.ContainsFunc(it.settings.predicates, isPathPredicate) {
		template.path = prefixMatcher("/")
	}
	template.skip = skip
	own, err := it.routeTo(path.Backend, template)
	return append(routes, own), err
}

func (it *conversion) routeTo(named networking.IngressBackend, template route) (_ *route, err error) {
	if template.backend, err = it.objects.resolve(it.ingress.Namespace, named, it.settings.protocol); err != nil {
		it.report(reasonBackend, err.Error())
	}
	definition := &eskip.Route{
		Predicates:  it.settings.predicates,
		Filters:     it.settings.filters,
		BackendType: eskip.LBBackend,
		LBEndpoints: template.backend.endpoints,
		LBAlgorithm: it.settings.algorithm,
	}
	if len(definition.LBEndpoints) == 0 {
		definition.BackendType, template.unavailable = eskip.ShuntBackend, "no endpoints"
	}
	return template.with(definition)
}

// with returns a copy of the route that has the predicates, filters and backend of a definition.
func (it route) with(definition *eskip.Route) (_ *route, err error) {
	if it.compiled, err = compile(definition); err != nil {
		return nil, err
	}
	for _, predicate := range eskip.Canonical(definition).Predicates {
		it.weight += weightOf(predicate)
		if isPathPredicate(predicate) {
			it.path.literal = max(it.path.literal, len(literalOf(predicate)))
			it.path.length = max(it.path.length, it.path.literal)
		}
	}
	return &it, nil
}

// skipProbability splits requests among the backends that a rule names for the same path: by their weights, or evenly.
func skipProbability(paths []networking.HTTPIngressPath, index int, weights map[string]float64) float64 {
	weight := func(path networking.HTTPIngressPath) float64 {
		return max(0, weights[valueOr(path.Backend.Service, networking.IngressServiceBackend{}).Name])
	}
	own := paths[index]
	var total, left, countLeft float64
	for at, path := range paths {
		if path.Path != own.Path || valueOr(path.PathType, "") != valueOr(own.PathType, "") {
			continue
		}
		total += weight(path)
		if at >= index {
			left, countLeft = left+weight(path), countLeft+1
		}
	}
	switch {
	case total == 0:
		return 1 - 1/countLeft
	case left == 0:
		return 1
	}
	return 1 - weight(own)/left
}
