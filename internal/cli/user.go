package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

// With --user, a command acts for a service's user. It translates that user's plain names where it reads its arguments,
// and works with the names of the objects from there on.

// addUserFlags adds --user and --policy.
func (f *operationFlags) addUserFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.forUser, "user", "", "act for the service's user with this `name`, who has their own names for workspaces and snapshots")
	cmdline.CheckFlag(cmd, "user", checkUserName)
	cmd.Flags().StringVar(&f.policy, "policy", "", "name of the MountPolicy (default: one that allows the call, or with --user that of their workspaces)")
}

// resolveUser sets the session's user from the flags. It fails rather than choose between two services.
func (o *operation) resolveUser(ctx context.Context) error {
	if o.forUser == "" {
		return nil
	}
	o.actsFor = client.User{Name: o.forUser, Policy: o.policy}
	if o.policy != "" {
		return nil
	}
	who, err := o.identify(ctx, "")
	if err != nil {
		return err
	}
	policies := who.policies
	if len(policies) > 1 {
		owned, err := o.workspaces().ListOf(ctx, o.namespace, o.actsFor)
		if err != nil {
			return err
		}
		policies = slices.DeleteFunc(policies, func(p usablePolicy) bool {
			return !slices.ContainsFunc(owned, func(w v1alpha1.Workspace) bool { return w.Spec.PolicyName() == p.Name })
		})
	}
	if len(policies) != 1 {
		return cmdline.Usage(errors.New("--user needs --policy here"), "name the MountPolicy of the user's service, on which you need the verb delegate")
	}
	o.actsFor.Policy = policies[0].Name
	return nil
}

// actingFor returns the policies under which the caller can act for a service's user, each with that user's access.
func actingFor(user client.User, policies []usablePolicy) (delegated []usablePolicy) {
	for _, p := range policies {
		p.access.User = user.Name
		if user.Owns(p.access) {
			delegated = append(delegated, p)
		}
	}
	return delegated
}

// objectName translates an argument that names a workspace or a snapshot. An omitted one stays "".
func (s *session) objectName(name string) string {
	if name == "" {
		return ""
	}
	return objectname.Prefix(s.actsFor.Policy, s.actsFor.Name) + objectname.Escape(name)
}

// checkPlainName checks the name of a new workspace or snapshot.
func checkPlainName(name string) error {
	if len(validation.IsDNS1123Subdomain(objectname.Escape(name))) > 0 {
		return fmt.Errorf("%.80q is not a valid name: it is too long, or has more than ASCII letters, digits and -_.:@+=", name)
	}
	return nil
}

// nameArgs returns the name and the flags that select an object in a suggested command. flags is empty or starts with a
// space.
func (s *session) nameArgs(object string) (name, flags string) {
	plain := objectname.Plain(object)
	if s.objectName(plain) != object {
		return object, ""
	}
	return plain, flagArg("user", s.actsFor.Name) + flagArg("policy", s.actsFor.Policy)
}

// checkOwner refuses an object that does not belong to the user in --user. Admission lets a service act for every user.
func (s *session) checkOwner(name string, owner v1alpha1.Access) error {
	if s.actsFor.Name == "" || s.actsFor.Owns(owner) {
		return nil
	}
	return &client.MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: fmt.Sprintf("%s %v", name, errOtherUser)}
}
