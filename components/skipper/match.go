package main

import (
	"cmp"
	"fmt"
	"net"
	"regexp"
	"strings"

	networking "k8s.io/api/networking/v1"
)

// hostKeys returns the hosts of rules that match a request, the most specific first. A wildcard covers one label.
func hostKeys(host string) []string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if label, domain, found := strings.Cut(host, "."); found && label != "" {
		return []string{host, "*." + domain, ""}
	}
	return []string{host, ""}
}

// pathMatcher matches paths without `..` and repeated slashes.
type pathMatcher struct {
	matches func(path string) bool
	exact   bool
	// The length of the text that all matching paths begin with, and the length of the whole pattern.
	literal, length int
}

func newPathMatcher(path networking.HTTPIngressPath, mode pathMode) (pathMatcher, error) {
	switch {
	case isType(path, networking.PathTypeExact):
		matcher := prefixMatcher(path.Path)
		matcher.exact, matcher.matches = true, func(it string) bool { return it == path.Path }
		return matcher, nil
	case isType(path, networking.PathTypePrefix) || mode == pathPrefix:
		return prefixMatcher(path.Path), nil
	}
	pattern := path.Path
	if mode != pathRegexp {
		pattern = "^(?:" + pattern + ")"
	}
	expression, err := regexp.Compile(pattern)
	if err != nil {
		return pathMatcher{}, fmt.Errorf("the path `%s` is no regular expression: %w", path.Path, err)
	}
	return patternMatcher(path.Path, expression.MatchString), nil
}

// newRefusalMatcher covers all paths that a rule can mean. Other controllers read patterns of their own in any type of path.
func newRefusalMatcher(path networking.HTTPIngressPath, mode pathMode) pathMatcher {
	literal := literalPrefix(path.Path)
	if matcher, err := newPathMatcher(path, mode); err == nil && (literal == path.Path || mode == pathRegexp) {
		return matcher
	}
	return patternMatcher(path.Path, func(it string) bool { return strings.HasPrefix(it, literal) })
}

func isType(path networking.HTTPIngressPath, kind networking.PathType) bool {
	return path.PathType != nil && *path.PathType == kind
}

func prefixMatcher(prefix string) pathMatcher {
	prefix = strings.TrimRight(prefix, "/")
	matches := func(path string) bool {
		rest, found := strings.CutPrefix(path, prefix)
		return found && (rest == "" || rest[0] == '/')
	}
	return pathMatcher{matches: matches, literal: len(prefix), length: len(prefix)}
}

func patternMatcher(pattern string, matches func(string) bool) pathMatcher {
	length := func(path string) int { return len(strings.TrimRight(path, "/")) }
	return pathMatcher{matches: matches, literal: length(literalPrefix(pattern)), length: length(pattern)}
}

// literalPrefix takes a dot for itself, as in `/.well-known`, unless a repetition follows.
func literalPrefix(pattern string) string {
	end := strings.IndexAny(pattern, `\^$*+?()[]{}|`)
	if end < 0 {
		return pattern
	}
	if end > 0 && strings.ContainsRune("*+?{", rune(pattern[end])) {
		end--
	}
	return pattern[:end]
}

// comparePaths sorts the more specific path first. `/(.*)` is longer than `/api`, but less specific.
func comparePaths(a, b pathMatcher) int {
	if a.exact != b.exact {
		if a.exact {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(b.literal, a.literal), cmp.Compare(b.length, a.length))
}
