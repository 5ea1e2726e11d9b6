//! Imports released paths, so that breaking one fails to compile. Never remove a name. It covers the hidden earlier
//! names and the re-exports between packages, which `tests/upgrade/interface` cannot see. That script checks the rest.

macro_rules! exist {
    ($($($module:ident)::+ { $($name:ident)* })*) => {$(
        #[allow(unused_imports)]
        use $($module)::+::{$($name as _),*};
    )*};
}

exist! {
    dlm_client { Access CacheHooks CachedGuard CachedLock Callbacks Client ClusterOptions CommandRefusal ConnectError
        ConnectOptions Counters DEFAULT_ENDPOINT DEFAULT_PORT GlockName GlockType GlockValue Guard HoldTime HolderFlags
        Lease LockError LockId Lockspace LockspaceId LockspaceOptions Mode Owner Refusal Release ReplayOrder
        RequestFlags ResourceName Role Servers SessionId SessionLost State Status StatusFlags Task Tls Token Tried Value
        ValueBlock ValueLength events graph names pattern }
    dlm_client::asts { Ast AstEvents Asts Ticket }
    dlm_client::cached { Access CacheHooks CachedGuard CachedLock }
    dlm_client::error { ConnectError LockError SessionLost Tried }
    dlm_client::fault { ActiveFault FAULT_DELAY_US_MAX Fault FaultOptions Member Missed WireError heal heal_here inject
        inject_here list }
    dlm_client::fencing { Action Agent AgentConfig AgentDoor AgentDoorError AskError CLUSTER_LABEL Container Engine
        EngineError FenceAnswer FenceError FenceOrder FenceOutcome NODE_LABEL Others ask }
    dlm_client::glocks { GlockConfig GlockCounters GlockError GlockName GlockType GlockValue Glocks HoldTime Holder
        HolderFlags HolderRequest Objects Release Role State VALUE_BYTES }
    dlm_client::health { HealthError check }
    dlm_client::inspect { ANSWER_WAIT_MAX Blocked Cache Caches ClusterServer ClusterSession ClusterStatus Coverage
        Glocks Heard InspectError ListedLock Lock Locks LockspaceSession LockspaceStatus Missed Named News NodeGlock
        NodeGlocks Purged Queue Report Resource SLOTS ServerStatus SessionStatus SilentSession Slots Unreachable
        WATCH_SILENCE_MAX Watch WatchFilter add_server caches cluster confirm_fence evict glocks graph graph_of history
        locks lockspaces lockspaces_seen purge remove_server status watch }
    dlm_client::inspect::dump { DlmDump DlmFile View }
    dlm_client::limits { ASTS_QUEUED_MAX CHANNELS_MAX CLOSE_MAX CONNECT_ATTEMPT_MAX CONNECT_MAX GLOCKS_MAX_DEFAULT
        GLOCKS_QUERIES_MAX HAPPENED_MAX OPERATIONS_IN_FLIGHT_MAX OPERATIONS_QUEUED_MAX SIGN_OF_LIFE_MAX SILENCE_MAX
        STEPS_AT_ONCE_MAX TASK_NAMES_MAX TRACES_MAX UNLOCKS_MAX }
    dlm_client::nodes { Door DoorError Errors FoundNode Group INTERVAL_US LEDGER_PAGES_MAX Latencies Ledger Legal
        NODE_AT NODE_NAMED Name NodeCallError NodeCounters NodeHandle NodeStatus OrderError Orders PART_PAGES_MAX Phase
        Policy Progress QUOTAS_MAX Quota QuotaLimits QuotaOwner QuotaPage Report Reports STORE_DELAY_US_MAX StoreFailure
        StoreFault Tally WORKLOAD_FILES_MAX WORKLOAD_NODES_MAX WORKLOAD_PAGES_MAX WORKLOAD_TASKS_MAX Witnessed Workload
        WorkloadResult find nodes_lockspace only_volume }
    dlm_client::workload { WorkloadArguments WorkloadError bytes run runs }
    glock_core { Demand Failure Glock GlockDump GlockFlags GlockName GlockType GlockValue HoldTime Holder HolderDump
        HolderFlags HolderId Input Message Newcomer Output Release State VALUE_BYTES }
    glock_core::glock { Asking Demand Due Failure Glock GlockValue HoldTime Holder HolderId Input Lost Message Newcomer
        Output Phase Release Transition Why }
    glock_core::glock::demote { Demand Due }
    glock_core::glock::dump { GlockDump GlockFlags HolderDump }
    glock_core::glock::event { Failure HolderId Input Message Output Release }
    glock_core::glock::flags { HolderFlags }
    glock_core::glock::hold_time { HoldTime }
    glock_core::glock::holder { Holder }
    glock_core::glock::lost { Lost }
    glock_core::glock::name { GlockName GlockType }
    glock_core::glock::state { State }
    glock_core::glock::transition { Asking Phase Transition Why }
    glock_core::glock::value { GlockValue VALUE_BYTES }
    glock_core::invariants { Violation check }
    glock_core::limits { HOLDERS_PER_GLOCK_MAX NEWCOMER_WAITS_US_MAX WAIT_LONG_US }
    glock_core::numbered { InRows Numbered Place fit }
    glock_core::session { Answer CALLS_MAX CLAIMED_SLOTS_MAX CLAIMS_PER_MESSAGE_MAX Completion Config ENDPOINTS_MAX
        EVERYWHERE_MAX Failure Input LOCKS_MAX Loss OPERATIONS_MAX Output Phase Session StreamId Ticket call link }
    glock_core::session::event { Answer Completion Config Failure Input Loss Output StreamId Ticket }
    glock_core::session::invariants { Violation check }
    glockwork_runs { Action Bounds Config Deadlock Direction Event EventKind Expect FORMAT Fault FaultKind Life LifeRun
        Member NodeRun NodeSeen Recovery Run Scenario ScenarioError Seen Settings SettingsError Summary Target Trouble
        Verb Verdict troubles }
    glockwork_runs::directory { DirectoryError load save save_comparison }
    glockwork_runs::limits { ACTIONS_MAX DOCUMENT_BYTES_MAX EVENTS_MAX INTERVALS_MAX LIFE_INTERVALS_MAX LIVES_MAX
        RUN_SECONDS_MAX SCENARIO_BYTES_MAX SERVER_NUMBER_MAX }
    glockwork_runs::plot { Curves Picture comparison run }
    glockwork_runs::report { COLUMNS_MAX comparison run }
    glockwork_runs::scenario { Action Direction Expect Mistake Scenario ScenarioError Target Verb }
    dlm_core { Epoch Incarnation Input Limits LockId LockTable LockspaceBase LockspaceId LockspaceOptions LogIndex Mode
        OpId Output OwnedLock Owner Refusal RequestFlags ResourceName ServerId SessionCounts SessionId SlotId Status
        StatusFlags Tick Token ValueBlock ValueLength }
    dlm_core::call { Call CallAnswer CallId }
    dlm_core::cluster { Attest ClusterOptions ClusterState Command CommandRefusal Death ENDPOINT_BYTES_MAX Effect
        EndedLockspace Endpoint Fence FenceNeed FenceOutcome Fenced Join Life Lockspace LockspaceNumbers Master
        NAME_BYTES_MAX Name NamedReplay Origin Parts Phase Process REASON_BYTES_MAX Reason Recovery Replay ReplayOrder
        Replays Reply Role Server ServerStarted Session Slot Text TextRefusal Timing TimingRule Versions }
    dlm_core::cluster::invariants { check check_step }
    dlm_core::cluster::limits { ENDED_LOCKSPACES_MAX EPOCH_MAX FORCED_EPOCHS FORCED_GENERATIONS FORCED_SESSIONS
        LOCKSPACES_MAX LOCKSPACES_OF_SESSION_MAX MOVES_MAX SERVERS_MAX SESSIONS_MAX }
    dlm_core::cluster::timing { DRIFT_ONE_IN FAILOVER_US_MAX REASSERT_US ROUND_US Timing TimingRule }
    dlm_core::deadlock { Edge GlockReport Graph HolderReport LockView NodeReport QUEUED_EDGES_PER_WAIT_MAX Queue Reason
        ResourceView Role Task Victim build build_at confirm victim }
    dlm_core::detail { DetailCursor LockDetail LockspaceCounts ResourceDetail }
    dlm_core::flags { RequestFlags StatusFlags }
    dlm_core::ids { BASES Epoch GENERATION_BITS GENERATION_MAX Incarnation LockId LockspaceBase LockspaceId LogIndex
        OpId Owner RESOURCE_NAME_BYTES_MAX ResourceName ServerId SessionId Tick Token }
    dlm_core::invariants { Violation check }
    dlm_core::limits { LOCKS_PER_SESSION_MAX_DEFAULT Limits QUEUE_LENGTH_MAX_DEFAULT RESOURCES_MAX_DEFAULT
        TOKENS_LEFT_MIN TOKENS_RESERVED TOKEN_COUNT_BITS }
    dlm_core::link { Done Event EverywhereKind FromServer Hello MasterPlace OperationKind PlaceOrigin RequestId SlotMap
        SlotPlace StreamRefusal ToServer Welcome }
    dlm_core::message { Input LockspaceOptions Output }
    dlm_core::mode { Mode }
    dlm_core::peer { HandedLedger HandedSession PeerMessage Proposal }
    dlm_core::recovery { Begin Claim ClaimFault Config EvictReason IMAGE_ENTRIES_MAX ImageChunk ImageEntry ImageLock
        ImageResource ImageStart KnownValue Member PhaseName SlotInput SlotMaster SlotOutput SlotRefusal Standing Stands
        StreamPart entries surely_held }
    dlm_core::slot { SLOTS SlotId }
    dlm_core::status { Refusal Status }
    dlm_core::table { LockTable }
    dlm_core::value { Transfer VALUE_BYTES_DEFAULT VALUE_BYTES_MAX VALUE_BYTES_STEP ValueBlock ValueLength }
    dlm_server { DEFAULT_ENDPOINT DEFAULT_PORT ServeError }
    dlm_server::access { Access AccessError Caller Pattern Rule names }
    dlm_server::embedded { Cluster ServeError Server Settings run run_alone }
    dlm_server::error { LookError ServeError }
    dlm_server::fence { DeadSession FenceCommand TIME_LIMIT }
    dlm_server::founding { Decision Founder Founders FoundingError Introduction Plan Standing Waiting }
    dlm_server::gate { Caller CallerLost Connector FAULTS_MAX FaultInput FaultOutput Faults FaultsFull Gated Gates
        Incoming Passage }
    dlm_server::inspect { InspectService Look OTHERS_WAIT_MAX break_deadlocks break_once cluster_status purge }
    dlm_server::journal { Entry Journal NamesKnown OfResource Read Remembered Wait service }
    dlm_server::limits { CYCLES_EVERY EVENTS_MAX EVENTS_PER_REPLY_MAX EVENTS_PER_RESOURCE_MAX FRAMES_QUEUED_MAX
        GRAPH_BYTES_MAX HELLO_WAIT_MAX LOOKS_MAX NAMES_REMEMBERED_MAX OUTPUTS_QUEUED_MAX PROBE_INTERVAL PROBE_WAIT_MAX
        RELEASES_TOLD_MAX REPLIES_QUEUED_MAX REPORT_WAIT_MAX RESOURCES_REMEMBERED_MAX SEARCH_PAUSE_FACTOR
        SECOND_LOOK_AFTER STOP_WAIT_MAX STREAMS_MAX WAITS_TIMED_MAX WAIT_SEARCHED_AFTER WATCHES_MAX WATCH_EVERY
        WATCH_PULSE WATCH_SILENCE_MAX }
    dlm_server::members { ChangeRefusal MEMBERS_MAX Member MemberChange Members ServerIdentity VOTERS_MAX }
    dlm_server::metrics { Denials FrameMetrics HttpMetrics LockMetrics LogMetrics Metrics SessionMetrics SlotMetrics
        denial }
    dlm_server::node { ANSWERED_MAX ASK_AGAIN_US CALLS_MAX EVENTS_KEPT_MAX HELD_BACK_MAX HandedLedger HandedSession
        Input Leases LinkSight Node NodeConfig Notice OrderId OrderRefusal Ordered Output PeerMessage Proposal
        SessionAge StreamId }
    dlm_server::replica { Action Config Context Dropped Event MESSAGE_BYTES_MAX MessageRefusal PROPOSAL_BYTES_MAX
        Replica ReplicaError Role SNAPSHOT_BYTES_MAX }
    dlm_server::replica::action { Action Context Dropped MessageRefusal Role }
    dlm_server::replica::event { Event }
    dlm_server::runtime { Cluster EngineError Server force_single }
    dlm_server::settings { Effective Environment Flags Key Loaded LogFormat Mistake Mistakes Settings Source }
    dlm_server::storage { Base ClusterId Draft EngineStorage Fault Forced Founding HardState Identity MemoryStorage
        Snapshot Storage StorageError Stored Write cluster_of force_single_member }
    dlm_server::storage::draft { Draft }
    dlm_server::storage::engine { EngineStorage }
    dlm_server::storage::identity { ClusterId FORMAT Identity cluster_of }
    dlm_server::storage::memory { Fault MemoryStorage }
    dlm_server::tls { Tls TlsError TlsFile TlsFiles TlsWhy to_server }
    dlm_server::view { LOOK_COST_MAX first_slot lockspace names others }
    dlm_server::view::blocked { blocked is_a_servers_own }
    dlm_server::view::cluster { report status }
    dlm_server::view::counts { Counts count lockspaces status }
    dlm_server::view::graph { Seen Which breaking dead look somebody_waits }
    dlm_server::view::journal { Found Place history place read }
    dlm_server::view::locks { LocksCursor LocksPiece locks sort }
    dlm_server::view::merge { Joined LocksMerge cluster join lockspaces status with_local_waits }
    dlm_server::web { Site Whole serve }
    glockwork_proto { CLAIMS_PER_FRAME_MAX DEFAULT_ENDPOINT DEFAULT_PORT FENCE_DESCRIPTORS FRAME_BYTES_MAX
        GLOCKS_PER_PAGE_MAX LOCKS_PER_PAGE_MAX NODE_DESCRIPTORS Name OPERATIONS_PER_FRAME_MAX PEER_MESSAGES_MAX
        PEER_MESSAGE_BYTES_MAX PROTOCOL_VERSION REPORT_ENTRIES_MAX SERVER_DESCRIPTORS VersionRange WireError wire }
    glockwork_proto::caches { Cache CacheCounters Caches SessionCache }
    glockwork_proto::call { OtherCall }
    glockwork_proto::cluster { Alive Answer Joined Opened }
    glockwork_proto::convert { active_faults caches_reply call call_add_server call_answer call_confirm_fence call_evict
        call_goodbye call_join call_keep_alive call_leave_lockspace call_map call_open_lockspace call_remove_server
        call_replayed command coverage endpoint event_kind events faults_missed fence_answer fence_order
        from_server_frame glocks_page graph_resources heal_faults history inject_fault introduction join join_reply
        keepalive_reply ledgers locks_page lockspace_options lockspaces map_reply mode mode_or_none node_status
        open_lockspace_reply parts peer_frame peer_welcome plain_reply policy queue quota_limits quotas reason
        resource_name role snapshot status store_failure to_server_frame value workload workload_errors workload_report
        }
    glockwork_proto::coverage { Coverage Unreachable }
    glockwork_proto::descriptor { FENCE_DESCRIPTORS NODE_DESCRIPTORS SERVER_DESCRIPTORS }
    glockwork_proto::error { WireError }
    glockwork_proto::events { Event EventKind History }
    glockwork_proto::fault { ActiveFault FAULT_DELAY_US_MAX Fault FaultKind Healing Injection Member Missed }
    glockwork_proto::fence { FENCE_CONTAINERS_MAX FenceAnswer FenceOrder FenceOutcome }
    glockwork_proto::founding { Introduction Standing }
    glockwork_proto::frames { Frame FrameCodec FrameError link_client link_server }
    glockwork_proto::glocks { Glock GlockHolder GlocksPage GlocksQuery GlocksReport ObjectLines }
    glockwork_proto::holders { HoldersReport QueryId }
    glockwork_proto::inbox { Inbox }
    glockwork_proto::lent { Lent }
    glockwork_proto::limits { CACHES_PER_REPORT_MAX CLAIMS_PER_FRAME_MAX DEFAULT_ENDPOINT DEFAULT_PORT FRAME_BYTES_MAX
        GLOCKS_PER_PAGE_MAX GRAPH_REPLY_BYTES_MAX LOCKS_PER_PAGE_MAX NAME_BYTES_MAX OBJECT_BYTES_MAX
        OPERATIONS_PER_FRAME_MAX PEER_FRAME_BYTES_FULL PEER_MESSAGES_MAX PEER_MESSAGE_BYTES_MAX REPORT_ENTRIES_MAX }
    glockwork_proto::link { FromServerFrame ToServerFrame }
    glockwork_proto::listing { LockedLock LockedResource LockspaceListing }
    glockwork_proto::name { Name }
    glockwork_proto::node { Errors Group INTERVAL_US LEDGER_PAGES_MAX Latencies Ledger Legal NODE_AT NODE_NAMED
        NodeCounters NodeStatus PART_PAGES_MAX Phase Policy Progress QUOTAS_MAX Quota QuotaLimits QuotaOwner QuotaPage
        Report STORE_DELAY_US_MAX StoreFailure StoreFault Tally WORKLOAD_FILES_MAX WORKLOAD_NODES_MAX WORKLOAD_PAGES_MAX
        WORKLOAD_TASKS_MAX Witnessed Workload WorkloadResult nodes_lockspace }
    glockwork_proto::outbox { Outbox OutboxStream Queue }
    glockwork_proto::peer { PeerFrame PeerHello PeerMessageTooLong PeerWelcome }
    glockwork_proto::render { GraphParts ListedResource LocksPages Names active_faults caches_reply call call_answer
        cluster_options command coverage cycles event event_kind faults_missed fence_answer fence_order
        from_server_frame glocks_page graph_reply graph_resources heal_faults history identity inject_fault introduction
        join join_reply keepalive_reply ledgers lockspaces map_reply node_status open_lockspace_reply peer_frame
        peer_welcome plain_reply quota_limits quotas snapshot status store_failure to_server_frame workload
        workload_errors workload_report }
    glockwork_proto::spare { Spared give take }
    glockwork_proto::trace { TraceContext }
    glockwork_proto::version { PROTOCOL_VERSION PROTOCOL_VERSION_MIN VersionRange }
    glockwork_views { Blocked ClusterServer ClusterSession ClusterStatus Coverage Named Report SLOTS Slots Unreachable }
    glockwork_views::events { Event EventDocument EventKind HEADER History clock date denial line object what }
    glockwork_views::graph { Cycle Edge GraphSnapshot Holder Lock Object Resource Task time }
    glockwork_views::graph::dot { render }
    glockwork_views::graph::filter { GraphFilter }
    glockwork_views::graph::json { mode_or_none queue render }
    glockwork_views::graph::svg { EDGES_MAX render }
    glockwork_views::graph::text { IDLE_RESOURCES_MAX cycle render ring }
    glockwork_views::names { names }
    glockwork_views::pattern { fits fits_object }
    fs_core::fault { Access Action Direction Event Held Policy Record Stats Trial UnknownPolicy Why }
    fs_core::fault::invariants { Violation check }
    fs_core::gfs2 { Block Blocks Changed Changes Corrupt Error Flaw Image JournalFiles Need Progress System Transaction
        inode }
    fs_core::gfs2::attribute { Attribute SetMode get list parse_name release remove set value }
    fs_core::gfs2::directory { Batch Found Listed blocks_per_insert_max insert list list_from look_up put_first_entries
        release remove replace }
    fs_core::gfs2::disk { AttributeClass AttributeHeader BlockHeader BlockKind BlockState Descriptor DescriptorKind
        Dinode DinodeFlags Entry FORMAT_MAX FORMAT_MIN FileType Geometry Group GroupFlags GroupValue IndexEntry
        InodeValue Inum Leaf LogFlags LogHeader MAGIC PAYLOAD_DIRECTORY QuotaChange QuotaRecord SUPERBLOCK_OFFSET
        StatfsChange Superblock SuperblockError Time name_hash }
    fs_core::gfs2::file { Allocated Extent Extents Stale Truncated allocate extent extents punch read read_all release
        seek_data seek_hole truncate unstuff write }
    fs_core::gfs2::format { FormatError GROUP_MIB JOURNAL_MIB Layout LockTableFlaw Options QUOTA_CHANGE_MIB Stripe
        lay_out }
    fs_core::gfs2::journal { FragileDisk Head Journal Log Replay Store commit look numbers publish publish_at_once
        publish_own recover replay }
    fs_core::gfs2::journal::log { Flush Full Log Release Usage Which WriteBack }
    fs_core::gfs2::journal::log::invariants { Violation check }
    fs_core::gfs2::limits { HASH_DEPTH_MAX JOURNALS_MAX NAME_BYTES_MAX TRANSACTION_BLOCKS_MAX }
    fs_core::gfs2::namespace { Content Dentry New RenameMode check_move create goal is_ancestor link parent_of
        remove_directory rename unlink }
    fs_core::gfs2::quota { Pending QuotaId Records count publish record records set_record used }
    fs_core::gfs2::space { Bitmap Index IndexError NewDinode Part Space }
    fs_core::limits { NOFAULT_READ_ROUNDS_MAX NOFAULT_WINDOW_BYTES PAGE_BYTES TRY_CYCLE_ROUNDS_MAX }
    fs_core::order { Key }
    fs_core::page { Lookup Pages }
    fs_core::ranges { Access BLOCKS_MAX Block Claim END LockKind Owner Ranges TooManyBlocks cover covered gives_up }
    fs_node { AlignedBuf BusError CACHE_PAGES_DEFAULT Claim END FlockGuard IfHeld IoError LockKind Mapping Node
        NodeConfig NodeCounters NodeError OnWithdraw Open Outcome Policy Presence Protection Quota QuotaMode QuotaPage
        RangeLock RawPage SetAttributes Share Space StoreFault Task UserBuf VolumeError gfs2 userfaultfd_available }
    fs_node::cache { AlignedBuf BareFaults BareMapping BusError Mapping OpenError Protection Share }
    fs_node::io { IoError Outcome UserBuf }
    fs_node::node { CACHE_PAGES_DEFAULT Claim Node NodeConfig NodeCounters NodeError OnWithdraw Open Presence Quota
        QuotaPage RawPage Space Task }
    fs_node::store { DeviceFile FaultyStore RawBuf Store StoreFault VolumeError }
    glockwork_volume { Access Device ReportError VolumeError }
    glockwork_volume::inspect { Inspect InspectError Part View Which }
    glockwork_volume::mkfs { Extended Mkfs MkfsError Report Size Uuid }
    glockwork_volume::quotacheck { Quotacheck }
    glockwork_volume::replay { JournalReport JournalState Overlay Replay Report look replay }
}
