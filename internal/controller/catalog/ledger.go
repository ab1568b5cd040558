package catalog

import (
	"sync"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// chargeState is what is known about the future of a charged directory.
type chargeState uint8

const (
	notCharged      chargeState = iota
	chargedLive                 // its object exists
	chargedUnsized              // it is a snapshot in progress, which may take all of its user's room
	chargedDeleted              // its object is gone, and it may be purged in a moment
	chargedRetained             // its object is gone, and it is kept
)

// charge is what one directory counts against the limits.
type charge struct {
	user  user
	bytes int64
	state chargeState
	// reservedBound is the boundOf a workspace for which room was last reserved, or 0.
	reservedBound int64
}

// user is whom a limit applies to.
type user struct {
	name     string
	isAuthor bool
}

func userOf(owner v1alpha1.RetainedOwner) user { return user{name: owner.User, isAuthor: owner.Author} }

// usage is a sum of charges.
type usage struct {
	bytes, retainedBytes int64
	// These are numbers of directories, by the state of their charge.
	unsized, deleted, retained int64
}

// add adds a charge if sign is 1, and subtracts it if sign is -1.
func (u *usage) add(c charge, sign int64) {
	u.bytes += sign * c.bytes
	switch c.state {
	case chargedUnsized:
		u.unsized += sign
	case chargedDeleted:
		u.deleted += sign
	case chargedRetained:
		u.retained += sign
		u.retainedBytes += sign * c.bytes
	case notCharged, chargedLive:
	}
}

// ledger charges each directory of one namespace from its creation until its purge, and keeps the sums. So checking a
// limit takes no request, however many directories there are.
//
// Only one reconciler writes a charge, so no outdated size replaces a newer one: that of the object which claims the
// directory, and otherwise that of package retention. Loading adds only the charges that neither has written yet.
type ledger struct {
	// loading is held while the store is read to load the ledger. It is locked before mu.
	loading sync.Mutex

	mu sync.Mutex // guards the fields below, and is never held during a request
	// namespaceUID is the namespace for which the ledger is loaded, or being loaded.
	namespaceUID string
	isLoaded     bool
	charges      map[string]charge // by the directory's ID
	claims       map[string]string // the ID that each object claims, by the object's IDPrefix
	users        map[user]usage
	authors      usage
}

// lockLedger returns the ledger of a namespace. The caller must unlock its mu.
func (c *Catalog) lockLedger(namespace string) *ledger {
	l := c.ledgerOf(namespace)
	l.mu.Lock()
	return l
}

func (c *Catalog) ledgerOf(namespace string) *ledger {
	found, exists := c.ledgers.Load(namespace)
	if !exists {
		found, _ = c.ledgers.LoadOrStore(namespace, &ledger{charges: map[string]charge{}, claims: map[string]string{}, users: map[user]usage{}})
	}
	return found.(*ledger)
}

// set replaces the charge of a directory. An empty charge is kept until the ledger is loaded, so that the load does not
// bring back a directory that was purged meanwhile.
func (l *ledger) set(id string, next charge) {
	l.addToSums(l.charges[id], -1)
	l.addToSums(next, 1)
	l.charges[id] = next
	if next.state == notCharged && l.isLoaded {
		delete(l.charges, id)
	}
}

func (l *ledger) addToSums(c charge, sign int64) {
	sum := l.users[c.user]
	sum.add(c, sign)
	l.users[c.user] = sum
	if sum == (usage{}) {
		delete(l.users, c.user)
	}
	if c.user.isAuthor {
		l.authors.add(c, sign)
	}
}

// claim sets the charge of an object's directory, which from then on only that object's reconciler changes.
func (l *ledger) claim(id string, next charge) {
	l.claims[PrefixOf(id)] = id
	l.set(id, next)
}

func (l *ledger) isClaimed(id string) bool { return l.claims[PrefixOf(id)] == id }

// Charge records what the status of a Workspace or a MountSnapshot shows about its directory. Its reconciler calls this
// before and after it acts. If the object is gone, the reconciler passes one that is empty but for its names.
func (c *Catalog) Charge(o v1alpha1.Checked) {
	s := Summarize(o)
	prefix := IDPrefix(KindOf(o), s.Name)
	l := c.lockLedger(s.Namespace)
	defer l.mu.Unlock()
	if earlier, isClaimed := l.claims[prefix]; isClaimed && earlier != s.StoreID {
		orphan := l.charges[earlier]
		orphan.state = chargedDeleted
		l.set(earlier, orphan)
		delete(l.claims, prefix)
		c.RequestRetention(s.Namespace, earlier)
	}
	if !s.IsComplete && s.StoredBytes == 0 {
		return
	}
	next := liveCharge(s)
	if w, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace {
		// The head may record a growth that has not reached the status.
		next.reservedBound = l.charges[s.StoreID].reservedBound
		next.bytes += max(next.reservedBound-boundOf(w), 0)
	}
	l.claim(s.StoreID, next)
}

// boundOf returns the part of a workspace's charge that follows from its size and its history's budget.
func boundOf(w *v1alpha1.Workspace) int64 {
	return grant.StoreFactor*w.Status.Size.Value() + w.Status.HistoryBytes
}

// LowerReservation ends the reservation beyond what a workspace's status shows, once its head records a smaller budget.
func (c *Catalog) LowerReservation(w *v1alpha1.Workspace) {
	l := c.lockLedger(w.Namespace)
	defer l.mu.Unlock()
	lowered := l.charges[w.Status.StoreID]
	lowered.reservedBound = 0
	l.set(w.Status.StoreID, lowered)
}

func liveCharge(s *Summary) charge {
	return charge{user: userOf(s.Owner), bytes: s.StoredBytes, state: chargedLive}
}

// ChargeUnclaimed records what package retention has read of a directory, unless an object claims that directory.
func (c *Catalog) ChargeUnclaimed(dir Directory, namespace NamespaceIdentity) {
	if !c.Serves(dir.Namespace) {
		return
	}
	l := c.lockLedger(dir.Namespace)
	defer l.mu.Unlock()
	if !l.isClaimed(dir.ID) {
		l.set(dir.ID, c.chargeOf(dir, namespace))
	}
}

// chargeOf derives a directory's charge from its head.
func (c *Catalog) chargeOf(dir Directory, namespace NamespaceIdentity) charge {
	stored := dir.Head.Object
	isReadable := dir.State == Empty || dir.State == Filled
	if !isReadable || !namespace.Contains(stored) {
		return charge{}
	}
	objectExists := dir.BelongsTo(c.Summary(stored.Kind, dir.Namespace, stored.Name))
	found := charge{user: userOf(dir.Owner()), bytes: dir.Bytes, state: chargedRetained}
	switch {
	case objectExists && stored.Kind == records.KindSnapshot && dir.State == Empty:
		found.state = chargedUnsized
	case objectExists:
		found.state = chargedLive
	case dir.IsDisposable(c.Clock.Now()) && !dir.HasForks():
		found.state = chargedDeleted
	}
	return found
}
