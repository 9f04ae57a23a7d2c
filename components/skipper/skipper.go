package main

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/zalando/skipper/eskip"
	"github.com/zalando/skipper/filters"
	"github.com/zalando/skipper/filters/builtin"
	"github.com/zalando/skipper/loadbalancer"
	"github.com/zalando/skipper/logging"
	"github.com/zalando/skipper/predicates"
	"github.com/zalando/skipper/predicates/primitive"
	"github.com/zalando/skipper/predicates/source"
	"github.com/zalando/skipper/predicates/traffic"
	"github.com/zalando/skipper/routing"
)

// These filters only change requests and responses. Skipper has others that read files and run scripts. With those, every
// author of an Ingress could get this pod's token, which reads all Secrets.
var allowedFilters = strings.Fields(`
	setRequestHeader appendRequestHeader dropRequestHeader
	setResponseHeader appendResponseHeader dropResponseHeader
	setPath modPath setQuery dropQuery preserveHost
	redirectTo status inlineContent compress corsOrigin backendTimeout`)

var filterRegistry = sync.OnceValue(func() filters.Registry {
	all, allowed := builtin.MakeRegistry(), filters.Registry{}
	for _, name := range allowedFilters {
		allowed.Register(all[name])
	}
	return allowed
})

// endpointRegistry counts the requests that each endpoint is working on, for load balancers.
var endpointRegistry = routing.NewEndpointRegistry(routing.RegistryOptions{})

// compile returns a routing table with one route. In a shared table, Skipper would match paths before hosts, choose among
// equal routes at random, and leave out invalid ones.
func compile(definition *eskip.Route) (*routing.Routing, error) {
	if definition.BackendType == eskip.DynamicBackend {
		return nil, errors.New("`<dynamic>` backends are not supported")
	}
	result := &compilation{definition: definition}
	compiled := routing.New(routing.Options{
		DataClients:     []routing.DataClient{result},
		PollTimeout:     time.Hour,
		FilterRegistry:  filterRegistry(),
		Predicates:      []routing.PredicateSpec{primitive.NewTrue(), traffic.New(), source.NewClientIP()},
		PostProcessors:  []routing.PostProcessor{loadbalancer.NewAlgorithmProvider(), endpointRegistry, result},
		Log:             result,
		SignalFirstLoad: true,
	})
	<-compiled.FirstLoad()
	// Ends the polling. The table stays usable.
	compiled.Close()
	if result.err == nil && !result.isValid {
		return nil, fmt.Errorf("the backends of the route `%s` are invalid", definition)
	}
	return compiled, result.err
}

// compilation gives Skipper a definition. Skipper reports errors only by logging them, and by dropping the route.
type compilation struct {
	definition *eskip.Route
	isValid    bool
	err        error
}

func (it *compilation) LoadAll() ([]*eskip.Route, error) {
	return []*eskip.Route{it.definition.Copy()}, nil
}

func (it *compilation) LoadUpdate() ([]*eskip.Route, []string, error) { return nil, nil, nil }

func (it *compilation) Do(routes []*routing.Route) []*routing.Route {
	it.isValid = len(routes) == 1
	return routes
}

func (it *compilation) Error(values ...any) { it.err = errors.New(fmt.Sprint(values...)) }

// Errorf keeps the last value, which is the cause.
func (it *compilation) Errorf(_ string, values ...any) { it.Error(values[max(0, len(values)-1):]...) }

func (*compilation) Warn(...any)           {}
func (*compilation) Warnf(string, ...any)  {}
func (*compilation) Info(...any)           {}
func (*compilation) Infof(string, ...any)  {}
func (*compilation) Debug(...any)          {}
func (*compilation) Debugf(string, ...any) {}

func isPathPredicate(predicate *eskip.Predicate) bool {
	return predicate.Name == predicates.PathName || predicate.Name == predicates.PathSubtreeName
}

// literalOf returns the path of a compiled path predicate up to its first wildcard.
func literalOf(predicate *eskip.Predicate) string {
	path := fmt.Sprint(predicate.Args...)
	if end := strings.IndexAny(path, ":*"); end >= 0 {
		path = path[:end]
	}
	return strings.TrimRight(path, "/")
}

// weightOf returns what a compiled predicate adds to the priority of its route.
func weightOf(predicate *eskip.Predicate) int {
	if predicate.Name == predicates.WeightName {
		if weight, isNumber := predicate.Args[0].(float64); isNumber {
			return int(weight)
		}
	}
	return 1
}

// filterContext is the part of Skipper's context that `allowedFilters` use.
type filterContext struct {
	filters.FilterContext
	request       *http.Request
	response      *http.Response
	parameters    map[string]string
	state         map[string]any
	backend, host string
}

func (it *filterContext) Request() *http.Request              { return it.request }
func (it *filterContext) Response() *http.Response            { return it.response }
func (it *filterContext) Serve(response *http.Response)       { it.response = response }
func (it *filterContext) PathParam(name string) string        { return it.parameters[name] }
func (it *filterContext) StateBag() map[string]any            { return it.state }
func (it *filterContext) BackendUrl() string                  { return it.backend }
func (it *filterContext) OutgoingHost() string                { return it.host }
func (it *filterContext) SetOutgoingHost(host string)         { it.host = host }
func (it *filterContext) Logger() filters.FilterContextLogger { return &logging.DefaultLog{} }
