package main

// The membership of a consumer group. It has at most two members, because Kafka's choice among several for the next
// leader depends on their random ids. No timeout ends during an episode.

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	unknownMember = "nobody"
	timeoutMillis = 600_000
	preparing     = "PreparingRebalance"
	completing    = "CompletingRebalance"
	stable        = "Stable"
	dead          = "Dead"
)

type group struct {
	name       string
	state      string
	generation int32
	leader     string
	members    []*member
	// Members that have left or were replaced.
	former []*member
	joins  int
}

type member struct {
	name     string
	instance *string
	// Its JoinGroup request that is not answered yet.
	waiting   *kmsg.JoinGroupRequest
	responses [2]chan kmsg.Response
}

func (e *episode) groupSteps() []func() {
	return []func(){e.joinNew, e.joinNew, e.joinWrongly, e.rejoin, e.rejoin, e.rejoin, e.replaceStatic, e.sync, e.sync, e.sync, e.heartbeat,
		e.heartbeat, e.leave, e.commit, e.commit, e.commit, e.fetchOffsets, e.fetchOffsets, e.deleteOffsets, e.deleteGroup, e.listGroups,
		e.findCoordinators}
}

func (s *side) memberID(name string) string {
	if id, known := s.members[name]; known {
		return id
	}
	return name
}

func (e *episode) describeRequest() *kmsg.DescribeGroupsRequest {
	request := kmsg.NewPtrDescribeGroupsRequest()
	request.Groups = []string{e.group.name}
	return request
}

func (e *episode) described(s *side) kmsg.DescribeGroupsResponseGroup {
	return s.call(e.describeRequest()).(*kmsg.DescribeGroupsResponse).Groups[0]
}

// observe collects the joins that must now be answered, and compares the states of the group.
func (e *episode) observe() {
	if !slices.ContainsFunc(e.group.members, func(m *member) bool { return m.waiting == nil }) {
		e.collect(e.group.members...)
	}
	e.awaitCoordinator()
	request := versioned(e, e.describeRequest())
	responses := e.send(request)
	e.group.state = responses[0].(*kmsg.DescribeGroupsResponse).Groups[0].State
	if e.group.state == preparing || e.group.state == completing {
		e.note("rebalancing")
	}
	e.compare(request, responses)
}

func (e *episode) joinRequest(m *member) *kmsg.JoinGroupRequest {
	request := versioned(e, kmsg.NewPtrJoinGroupRequest())
	if m.instance != nil {
		request.Version = max(request.Version, 5)
	}
	request.Group, request.InstanceID, request.ProtocolType = e.group.name, m.instance, "consumer"
	request.SessionTimeoutMillis, request.RebalanceTimeoutMillis = timeoutMillis, timeoutMillis
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{e.name("a")}}
	request.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}}
	return request
}

func (e *episode) newMember(instance *string) *member {
	e.group.joins++
	return &member{name: fmt.Sprint("m", e.group.joins), instance: instance}
}

// startJoin returns when each server has answered or `isWaiting` holds for it.
func (e *episode) startJoin(m *member, request *kmsg.JoinGroupRequest, isWaiting func(kmsg.DescribeGroupsResponseGroup) bool) {
	m.waiting = request
	for at, s := range e.sides {
		own, responses := *request, make(chan kmsg.Response, 1)
		own.MemberID, m.responses[at] = s.members[m.name], responses
		go func() {
			server := connection{address: s.address, mayHang: true}
			defer server.close()
			responses <- server.call(&own)
		}()
		waitUntil("a join to arrive", func() bool { return len(responses) > 0 || isWaiting(e.described(s)) })
	}
}

func (e *episode) collect(members ...*member) {
	all := make([][2]kmsg.Response, len(members))
	for index, m := range members {
		for at, s := range e.sides {
			waitUntil("the answer to a join", func() bool { return len(m.responses[at]) > 0 })
			all[index][at] = <-m.responses[at]
			if response, ok := all[index][at].(*kmsg.JoinGroupResponse); ok && response.MemberID != "" {
				s.members[m.name] = response.MemberID
			}
		}
	}
	for index, m := range members {
		e.compare(m.waiting, all[index])
		m.waiting = nil
		if response := all[index][0].(*kmsg.JoinGroupResponse); response.ErrorCode == 0 {
			e.group.generation, e.group.leader = response.Generation, e.sides[0].memberName(response.LeaderID)
		}
	}
}

func never(kmsg.DescribeGroupsResponseGroup) bool { return false }

func (e *episode) joinNew() {
	if len(e.group.members) == 2 {
		return
	}
	m := e.newMember(nil)
	if e.chance(40) {
		m.instance = new("instance-" + m.name)
	}
	request := e.joinRequest(m)
	if request.Version >= 4 && m.instance == nil {
		// The first answer is MEMBER_ID_REQUIRED.
		e.startJoin(m, request, never)
		e.collect(m)
	}
	e.group.members = append(e.group.members, m)
	e.startJoin(m, request, func(g kmsg.DescribeGroupsResponseGroup) bool { return len(g.Members) == len(e.group.members) })
	e.observe()
}

func (e *episode) rejoin() {
	idle := slices.DeleteFunc(slices.Clone(e.group.members), func(m *member) bool { return m.waiting != nil })
	if len(idle) == 0 {
		return
	}
	m := pick(e, idle...)
	if e.group.state == preparing {
		// Nothing shows that one of two joins has arrived, so all join.
		for _, m := range idle {
			e.startJoin(m, e.joinRequest(m), func(kmsg.DescribeGroupsResponseGroup) bool { return true })
		}
	} else {
		e.startJoin(m, e.joinRequest(m), func(g kmsg.DescribeGroupsResponseGroup) bool { return g.State == preparing })
		if len(m.responses[0]) > 0 {
			e.collect(m)
		}
	}
	e.observe()
}

func (e *episode) replaceStatic() {
	at := slices.IndexFunc(e.group.members, func(m *member) bool { return m.instance != nil })
	if at < 0 || e.group.state != stable {
		return
	}
	old, wasLeader := e.group.members[at], e.group.leader == e.group.members[at].name
	m := e.newMember(old.instance)
	e.group.members[at], e.group.former = m, append(e.group.former, old)
	e.note("static member returns")
	e.startJoin(m, e.joinRequest(m), never)
	e.collect(m)
	if wasLeader {
		e.group.leader = m.name
	}
	e.observe()
}

// joinWrongly sends a join that is refused at once.
func (e *episode) joinWrongly() {
	m := &member{}
	request := e.joinRequest(m)
	switch {
	case e.unusual(15, "no group id"):
		request.Group = ""
	case e.unusual(20, "bad session timeout"):
		request.SessionTimeoutMillis = pick[int32](e, -1, 5999, 1_800_001)
	case len(e.group.members) > 0 && e.unusual(20, "no protocols"):
		request.Protocols = nil
	case len(e.group.members) > 0 && e.unusual(25, "other protocol type"):
		request.ProtocolType = "connect"
	case len(e.group.members) > 0 && e.unusual(30, "other protocol"):
		request.Protocols[0].Name = "sticky"
	case len(e.group.former) > 0 && e.unusual(50, "former member"):
		m = pick(e, e.group.former...)
		request = e.joinRequest(m)
	default:
		m.name = unknownMember
	}
	e.both(request, func(s *side) { request.MemberID = s.memberID(m.name) })
}

// identity returns who a request claims to be from, and in which generation. Mostly both are right.
func (e *episode) identity() (member, int32) {
	e.note("group is " + e.group.state)
	known := slices.DeleteFunc(slices.Clone(e.group.members), func(m *member) bool { return e.sides[0].members[m.name] == "" })
	who, generation := member{name: unknownMember}, e.group.generation
	switch {
	case len(e.group.former) > 0 && e.unusual(12, "former member"):
		who = *pick(e, e.group.former...)
	case e.unusual(5, "no member id"):
		who.name = ""
	case len(known) > 0 && e.chance(90):
		who = *pick(e, known...)
	}
	if e.unusual(5, "unknown instance") {
		who.instance = new("instance-x")
	}
	if e.unusual(20, "wrong generation") {
		generation = pick(e, -1, generation-1, generation+1)
	}
	return who, generation
}

func (e *episode) sync() {
	who, generation := e.identity()
	isMember := slices.ContainsFunc(e.group.members, func(m *member) bool { return m.name == who.name })
	if e.group.state == completing && isMember && generation == e.group.generation {
		// Another member's request would wait for the leader's.
		who = *e.group.members[slices.IndexFunc(e.group.members, func(m *member) bool { return m.name == e.group.leader })]
	}
	request := versioned(e, kmsg.NewPtrSyncGroupRequest())
	request.Group, request.Generation, request.InstanceID = e.group.name, generation, who.instance
	request.ProtocolType, request.Protocol = new("consumer"), new("range")
	if e.unusual(8, "other protocol") {
		request.Protocol = pick(e, nil, new("sticky"))
	}
	assigned := e.group.members[:len(e.group.members)-min(len(e.group.members), pick(e, 0, 0, 0, 1))]
	e.both(request, func(s *side) {
		request.MemberID, request.GroupAssignment = s.memberID(who.name), nil
		for _, m := range assigned {
			request.GroupAssignment = append(request.GroupAssignment,
				kmsg.SyncGroupRequestGroupAssignment{MemberID: s.memberID(m.name), MemberAssignment: fmt.Append(nil, m.name, "@", generation)})
		}
	})
	e.observe()
}

func (e *episode) heartbeat() {
	who, generation := e.identity()
	request := versioned(e, kmsg.NewPtrHeartbeatRequest())
	request.Group, request.Generation, request.InstanceID = e.group.name, generation, who.instance
	e.both(request, func(s *side) { request.MemberID = s.memberID(who.name) })
}

func (e *episode) leave() {
	who, _ := e.identity()
	request := versioned(e, kmsg.NewPtrLeaveGroupRequest())
	request.Group = e.group.name
	at := slices.IndexFunc(e.group.members, func(m *member) bool { return m.name == who.name })
	if at >= 0 && who.instance != nil && request.Version >= 3 && e.unusual(30, "by instance id") {
		who.name = ""
	}
	response := e.both(request, func(s *side) {
		request.MemberID = s.memberID(who.name)
		request.Members = []kmsg.LeaveGroupRequestMember{{MemberID: request.MemberID, InstanceID: who.instance}}
	}).(*kmsg.LeaveGroupResponse)
	if at >= 0 && response.ErrorCode == 0 && (len(response.Members) == 0 || response.Members[0].ErrorCode == 0) {
		m := e.group.members[at]
		e.group.members, e.group.former = slices.Delete(e.group.members, at, at+1), append(e.group.former, m)
		if m.waiting != nil {
			e.collect(m)
		}
	}
	e.observe()
}

func (e *episode) listGroups() {
	request := versioned(e, kmsg.NewPtrListGroupsRequest())
	if e.chance(50) {
		request.StatesFilter = []string{pick(e, stable, "stable", "Empty", preparing, "Nonsense")}
	}
	if e.chance(30) {
		request.TypesFilter = []string{pick(e, "classic", "Classic", "consumer")}
	}
	e.both(request)
}

func (e *episode) deleteGroup() {
	request := versioned(e, kmsg.NewPtrDeleteGroupsRequest())
	request.Groups = []string{e.group.name}
	if e.both(request).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode == 0 {
		e.group.generation = 0
	}
	e.observe()
}

func (e *episode) findCoordinators() {
	request := versioned(e, kmsg.NewPtrFindCoordinatorRequest())
	request.CoordinatorKey, request.CoordinatorKeys = e.group.name, []string{e.group.name, e.name("no-group")}
	e.both(request)
}

// findCoordinator waits until all coordinators serve.
func (e *episode) findCoordinator() {
	request := kmsg.NewPtrFindCoordinatorRequest()
	request.CoordinatorKey = e.group.name
	for _, s := range e.sides {
		waitUntil("a coordinator", func() bool {
			return s.call(request).(*kmsg.FindCoordinatorResponse).ErrorCode == 0 && e.described(s).ErrorCode == 0 &&
				s.call(kmsg.NewPtrListGroupsRequest()).(*kmsg.ListGroupsResponse).ErrorCode == 0
		})
	}
}

// awaitCoordinator returns when Kafka's coordinator has committed what it has done so far, so that reads show it.
// It answers a write only then, even one that it refuses.
func (e *episode) awaitCoordinator() {
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Version, request.Group, request.RequireStable = 7, e.group.name, true
	waitUntil("the coordinator", func() bool {
		return !kerr.IsRetriable(kerr.ErrorForCode(e.sides[0].call(request).(*kmsg.OffsetFetchResponse).ErrorCode))
	})
}
