package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/zalando/skipper/eskip"
	"github.com/zalando/skipper/loadbalancer"
	networking "k8s.io/api/networking/v1"
)

// pathMode is the meaning of `ImplementationSpecific` paths.
type pathMode string

const (
	// A regular expression for the beginning of the path.
	pathDefault pathMode = "kubernetes-ingress"
	// A regular expression for any part of the path.
	pathRegexp pathMode = "path-regexp"
	pathPrefix pathMode = "path-prefix"
)

var (
	// The prefixes of annotations for other ingress controllers.
	otherControllers = regexp.MustCompile(`^((.+\.)?ingress\.kubernetes\.io|nginx\.(org|com)|(.+\.)?haproxy\.(org|com)|` +
		`haproxy-ingress\.github\.io|haproxy\.router\.openshift\.io|konghq\.com|projectcontour\.io|ingress\.pomerium\.io|` +
		`k8s\.apisix\.apache\.org|higress\.io)$`)
	// The names of their annotations that restrict clients, or that hold or name configuration which can.
	protections = regexp.MustCompile(`auth|jwt|oidc|(white|black|allow|deny|block)[-_]?list|source-range|cidr|allow[-_]|allowed|` +
		`snippet|middleware|plugin|polic(y|ies)|modsecurity|waf|app-protect|tls\.options|entry-?points`)
	// Names that match `protections`, but restrict no client.
	harmless = regexp.MustCompile(`cors-|retry|ssl-policy`)
)

// settings is what the annotations of an Ingress ask for.
type settings struct {
	filters    []*eskip.Filter
	predicates []*eskip.Predicate
	routes     []*eskip.Route
	weights    map[string]float64
	pathMode   pathMode
	algorithm  string
	protocol   protocol
	// The status of redirects to HTTPS, and whether all hosts get them or those with a certificate.
	redirectCode             int
	redirectAll, redirectTLS bool
	ignored                  []string
}

// readSettings fails if the Ingress cannot be served as safely as its author meant it.
func readSettings(ingress *networking.Ingress) (*settings, error) {
	read := &settings{pathMode: pathDefault, redirectCode: http.StatusPermanentRedirect}
	var refusals []string
	for _, name := range slices.Sorted(maps.Keys(ingress.Annotations)) {
		value := strings.TrimSpace(ingress.Annotations[name])
		if value == "" {
			continue
		}
		switch err := read.set(name, value); {
		case errors.Is(err, errIgnored):
			read.ignored = append(read.ignored, "`"+name+"`")
		case err != nil:
			refusals = append(refusals, fmt.Sprintf("`%s`: %v", name, err))
		}
	}
	if len(refusals) > 0 {
		return read, errors.New(strings.Join(refusals, "; "))
	}
	return read, nil
}

var (
	errIgnored    = errors.New("the annotation or its value is not supported")
	errProtection = errors.New("this protection is not supported")
)

func (read *settings) set(name, value string) (err error) {
	switch name {
	case "zalando.org/skipper-filter":
		read.filters, err = eskip.ParseFilters(value)
	case "zalando.org/skipper-predicate":
		read.predicates, err = eskip.ParsePredicates(value)
	case "zalando.org/skipper-routes":
		read.routes, err = eskip.Parse(value)
	case "zalando.org/ratelimit":
		return errProtection
	case "zalando.org/backend-weights":
		if json.Unmarshal([]byte(value), &read.weights) != nil {
			return errIgnored
		}
	case "zalando.org/skipper-ingress-path-mode":
		if !slices.Contains([]pathMode{pathDefault, pathRegexp, pathPrefix}, pathMode(value)) {
			return errIgnored
		}
		read.pathMode = pathMode(value)
	case "zalando.org/skipper-loadbalancer":
		if _, err := loadbalancer.AlgorithmFromString(value); err != nil {
			return errIgnored
		}
		read.algorithm = value
	case "zalando.org/skipper-ingress-redirect-code":
		code, err := strconv.Atoi(value)
		if err != nil || code/100 != 3 {
			return errIgnored
		}
		read.redirectCode = code
	case "zalando.org/skipper-backend-protocol", "nginx.ingress.kubernetes.io/backend-protocol":
		protocol, found := protocols[strings.ToLower(value)]
		if !found {
			return errIgnored
		}
		read.protocol = protocol
	case "zalando.org/skipper-ingress-redirect", "nginx.ingress.kubernetes.io/force-ssl-redirect",
		"traefik.ingress.kubernetes.io/router.tls":
		read.redirectAll = read.redirectAll || value == "true"
	case "kubernetes.io/ingress.allow-http":
		read.redirectAll = read.redirectAll || value == "false"
	case "nginx.ingress.kubernetes.io/ssl-redirect", "ingress.kubernetes.io/ssl-redirect":
		read.redirectTLS = read.redirectTLS || value == "true"
	case "nginx.ingress.kubernetes.io/use-regex":
		// `ImplementationSpecific` paths are regular expressions anyway.
	case "traefik.ingress.kubernetes.io/router.entrypoints":
		return read.setEntryPoints(value)
	default:
		return judgeUnknown(name, value)
	}
	return err
}

// setEntryPoints knows Traefik's usual names of the ports 80 and 443. Another entry point can be for a private network.
func (read *settings) setEntryPoints(value string) error {
	names := strings.Split(strings.ReplaceAll(value, " ", ""), ",")
	switch {
	case slices.Contains(names, "web") || slices.Contains(names, "http"):
	case slices.Contains(names, "websecure") || slices.Contains(names, "https"):
		read.redirectAll = true
	default:
		return errProtection
	}
	return nil
}

func judgeUnknown(annotation, value string) error {
	prefix, name, _ := strings.Cut(annotation, "/")
	isOff := value == "false" && strings.Contains(name, "enable")
	switch {
	case prefix == "zalando.org" && strings.HasPrefix(name, "skipper-"):
		// It can be a misspelled filter or predicate.
		return errors.New("there is no such annotation")
	case !otherControllers.MatchString(prefix) || isOff:
		return nil
	case protections.MatchString(name) && !harmless.MatchString(name):
		return errProtection
	}
	return errIgnored
}

// redirect returns the status with which HTTP requests for the host of a rule go to HTTPS, or 0.
func (read *settings) redirect(ingress *networking.Ingress, host string) int {
	hasHost := func(entry networking.IngressTLS) bool {
		return len(entry.Hosts) == 0 || slices.ContainsFunc(hostKeys(host), func(it string) bool { return slices.Contains(entry.Hosts, it) })
	}
	if read.redirectAll || read.redirectTLS && slices.ContainsFunc(ingress.Spec.TLS, hasHost) {
		return read.redirectCode
	}
	return 0
}
