package catalog

import "slices"

// Group is a set of services that have the same servers, indexed by Service.Index. A server has the same index in all these
// services.
type Group []*Service

// IsStateful reports whether the group has a stateful service.
func (g Group) IsStateful() bool { return slices.ContainsFunc(g, isStateful) }

// Stateful returns the group's stateful services.
func (g Group) Stateful() (services []*Service) {
	for _, s := range g {
		if isStateful(s) {
			services = append(services, s)
		}
	}
	return services
}

func isStateful(s *Service) bool { return s.Config.Stateful }

// Find returns the service with the given ID, or nil.
func (g Group) Find(id uint16) *Service {
	if i := slices.IndexFunc(g, func(s *Service) bool { return s.ID == id }); i >= 0 {
		return g[i]
	}
	return nil
}

// ServerName returns the name of the server at the given index: in the first stateful service, or else in the first service.
func (g Group) ServerName(server int) string {
	return g[max(0, slices.IndexFunc(g, isStateful))].Servers[server].Name
}

// IsNamed reports whether a name from a command, SERVER or SERVICE/SERVER, refers to the given server of this service.
func (s *Service) IsNamed(server int, name string) bool {
	return name == s.Servers[server].Name || name == s.FullName(server)
}

// NamesStateful reports whether a name from a command refers to the given server in at least one stateful service.
func (g Group) NamesStateful(server int, name string) bool {
	return slices.ContainsFunc(g.Stateful(), func(s *Service) bool { return s.IsNamed(server, name) })
}

// Concerned returns the services that a command about a server affects. name is what the operator typed: SERVER or SERVICE/SERVER. If name
// matches a stateful service, the whole group is affected, because such a server leaves and returns for all its services at once.
func (g Group) Concerned(server int, name string) []*Service {
	isWhole := g.NamesStateful(server, name)
	return slices.DeleteFunc(slices.Clone(g), func(s *Service) bool { return !isWhole && !s.IsNamed(server, name) })
}
