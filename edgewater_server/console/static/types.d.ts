// The answers of the console's API, and the globals that the classic scripts define. Times are Unix seconds.
// The packages' own types declare the globals `uPlot` and `L`.

/// <reference types="leaflet" />

declare var ace: typeof import("ace-builds");
declare var htm: {
  bind(h: typeof import("preact").h): (strings: TemplateStringsArray, ...values: unknown[]) => Children;
};
declare var consoleSettings:
  | { timezone: string | null; limited?: boolean; pages?: string[]; map_tiles?: { url: string; attribution: string } }
  | undefined;

type Children = import("preact").ComponentChildren;
type InputEventOf<T extends Element> = Event & { currentTarget: T };

declare namespace Api {
  interface User {
    user: string | null;
    role: "look" | "change";
    limited?: boolean;
  }

  // The overview

  interface Delay {
    only_results?: boolean;
    text: string;
    since: number | null;
    device: string;
    job?: string;
    unaffected_jobs?: string[];
  }
  interface UnreadTopic {
    topic: string;
    sender: string;
    mapping: string;
    broker: string;
  }
  interface Problem {
    level: "bad" | "warn";
    title: string;
    text: string;
    device: string;
    job: boolean;
    since: number | null;
  }
  interface Notice {
    kind: string;
    text: string;
    /** Only a notice about dead letters has these. */
    dead_letter_commands?: string[];
  }
  interface Host {
    name: string;
    state: string;
    release: string;
    broker: string;
    heard_at: number | null;
  }
  interface Service {
    name: string;
    state: string;
    detail: string;
    since: number | null;
    restarts: number | null;
    memory_bytes: number | null;
  }
  interface ServiceAlert {
    part: string;
    at: number | null;
    text: string;
  }
  interface Flow {
    rows_per_s: number | null;
    past: (number | null)[];
  }
  interface EmptyOverview {
    at: number;
    served_at: number;
    directory: string;
    state: string;
    delays: Delay[];
    nothing: string;
  }
  interface Overview extends Omit<EmptyOverview, "nothing"> {
    needs: Problem[];
    warnings: Notice[];
    notes: Notice[];
    /** A limited viewer does not get these. */
    unread_topics?: UnreadTopic[];
    alarm_rules: number;
    alarms_open: number;
    open_alarms: {
      alarm: number;
      severity: string;
      device: string;
      text: string;
      rule?: string;
      muted_until?: number;
    }[];
    has_lake: boolean;
    devices: Record<
      "known" | "silent" | "with_problem" | "with_stuck_call" | "with_backlog" | "backlog_batches",
      number
    >;
    log: Flow;
    lake: Flow & { behind: number; fresh_s: number | null; dead_letters: number | null };
    /** The hosts of a cluster. A limited viewer does not get these. */
    hosts?: Host[];
    parts: Service[];
    places: { name: string; place: string }[];
    alarms: ServiceAlert[];
  }

  // Devices and readings

  interface ListedDevice {
    device: string;
    seen_at: number | null;
    rows: number;
    readings: string[];
    more_readings?: number;
    decoded_name?: string;
    silent: boolean;
    trouble: string;
    trouble_cause?: "alarm" | "function";
    severity?: "critical";
    muted_until?: number;
    connection?: "sending" | "offline";
    controls?: string[];
    register?: Record<string, string>;
  }
  interface DeviceList {
    devices: ListedDevice[];
    count: number;
    states: Record<string, number>;
    since: number | null;
    age_s: number;
    selector_problem?: string;
  }
  interface LatestValue {
    value: number | string | null;
    at: number | null;
  }
  interface DeviceFunction {
    name: string;
    state: string;
    trigger: string;
    calls: number;
    failed: number;
    last_error: string;
  }
  interface Tracebacks {
    tracebacks: { at: number; text: string; traceback: string }[];
    problem: string;
  }
  interface Device extends ListedDevice {
    heard: {
      part: string;
      usual_s: number | null;
      send_interval_s: number | null;
      agent_version: string;
      reconnects: number;
      backlog_batches: number | null;
      rows_dropped: number | null;
    } | null;
    functions: DeviceFunction[];
    values: (LatestValue & { name: string })[];
  }
  interface Buckets {
    at: number[];
    count: number[];
    sum: (number | null)[];
    min: (number | null)[];
    max: (number | null)[];
  }
  interface Grid {
    from: number;
    to: number;
    step: number;
  }
  interface Series extends Grid {
    name?: string;
    site?: string;
    readings: (Buckets & { name: string })[];
    states?: (StateHistory & { name: string })[];
    more: number;
    units?: Record<string, string>;
    note?: string;
  }
  interface SelectedReadings {
    count: number;
    count_with_reading: number;
    count_new: number;
    devices: { device: string; label: string }[];
    readings: string[];
    selectors: string[];
    problem: string;
  }
  interface ColumnDetails {
    stream: string;
    name: string;
    unit: string;
    low: number | null;
    high: number | null;
  }
  interface StreamColumn extends ColumnDetails, Buckets {
    last: LatestValue;
  }
  interface StreamColumns extends Grid {
    columns: StreamColumn[];
    more: number;
    note?: string;
  }

  // Counters and states

  type Quality = "measured" | "estimated" | "partial" | "unknown";
  interface Use {
    total: number | null;
    unknown_s: number;
    is_estimated: boolean;
    is_guessed: boolean;
  }
  interface Counter extends Use {
    every: string;
    bars: { from: number; to: number; use: number | null; quality: Quality; is_guessed: boolean }[];
    last_at: number | null;
  }
  /** The seconds in each state. Null stands for all the rare ones. */
  type Durations = [string | null, number][];
  interface StateStep {
    from: number;
    to: number;
    durations: Durations;
    mean?: number | null;
    min?: number;
    max?: number;
  }
  interface StateHistory {
    colors?: Record<string, string>;
    steps: StateStep[];
    durations: Durations;
    unknown_s: number;
    is_numeric: boolean;
    alarm_states?: string[];
  }
  interface CountersAndStates extends Grid {
    counters: (ColumnDetails & Counter)[];
    states: (ColumnDetails & StateHistory)[];
    more: number;
  }

  // Alarms. Their times are ISO 8601 texts.

  interface Alarm {
    alarm: number;
    rule: string | null;
    state: string;
    severity: string | null;
    text: string | null;
    device: string | null;
    site: string | null;
    reading: string | null;
    stream?: string | null;
    bound: number | null;
    since: string | null;
    until: string | null;
    muted_until: string | null;
    muted_by: string | null;
    unmuted_by: string | null;
    told: string;
    not_told?: string | null;
    confirmed_by: string | null;
    confirmed: string | null;
    closed_by: string | null;
    closed: string | null;
    note: string | null;
    noted_by: string | null;
  }
  interface Alarms {
    alarms: Alarm[];
    more: boolean;
    judged: boolean;
    rules: [name: string, condition: string, receivers: string, coverage?: string, warning?: string][];
    rule_count: number;
    failing_receivers: string[];
  }

  // SQL

  interface QueryPlot {
    name: string;
    lines: { name: string; points: [at: number, value: number][] }[];
  }
  interface QueryResult {
    columns: { name: string; number: boolean; is_time: boolean; is_key: boolean }[];
    rows: string[][];
    chart: { plots: QueryPlot[]; rows: number; left_out: number };
    count: number;
    more: boolean;
    /** What the result may lack because of retention. */
    note?: string;
  }
  /** The answer to the SQL page. */
  interface PageResult extends Omit<QueryResult, "rows"> {
    rows: (string | null)[][];
    /** The arrays and bytes by "row:column". */
    large_values: Record<string, LargeValue>;
    large_values_left_out: number;
    warnings: string[];
    seconds: number;
    transaction: number;
    /** The query that ran, with the order that was asked for. */
    sql: string;
    parameters: string[];
    /** The range and the choices for the parameters, if the query may have any. */
    from?: number;
    to?: number;
    sites?: string[];
    labels?: string[];
  }
  interface LargeValue {
    kind: "JPEG" | "PNG" | "bytes" | "float32" | "float64";
    base64: string;
  }
  interface NewestValue extends LargeValue {
    table: string;
    column: string;
    at: number;
  }
  interface ListedTable {
    name: string;
    columns: string[];
    is_view: boolean;
    is_internal: boolean;
    error: string;
  }
  interface Tables {
    tables: ListedTable[];
    reserved_words: string[];
    functions: string[];
    macros: { name: string; is_table: boolean }[];
    is_empty: boolean;
  }

  // Dashboards

  type PanelKind = "chart" | "value" | "gauge" | "state" | "total" | "sql" | "alarms" | "controls" | "map" | "table";
  type SqlView = "table" | "chart" | "bars" | "number";
  interface Panel {
    kind: PanelKind;
    title: string;
    width: number;
    height: number;
    device?: string;
    devices?: string;
    readings?: string[];
    reading?: string;
    stream?: string;
    name?: string;
    adds_up?: boolean;
    every?: string;
    min?: number | null;
    max?: number | null;
    sql?: string;
    show?: SqlView;
    controls?: string[];
    columns?: string[];
    latitude?: string;
    longitude?: string;
    tracks?: boolean;
  }
  interface JobTable {
    stream: string;
    job: string;
    columns: string[];
    text_columns: string[];
    time_columns: string[];
  }
  interface Dashboard {
    version: number;
    name: string;
    last_s: number;
    range?: string;
    device: string;
    site: string;
    devices?: string;
    shared?: boolean;
    panels: Panel[];
  }
  interface StoredDashboard {
    id: string;
    revision: number;
    dashboard: Dashboard;
  }
  interface ListedDashboard {
    id: string;
    revision: number;
    name: string;
    panels: number;
    shared: boolean;
    changed_at: number;
    changed_by: string;
    error: string;
  }
  interface Reading {
    is_state?: boolean;
    colors?: Record<string, string>;
    device: string;
    label: string;
    name: string;
    unit: string;
    low: number | null;
    high: number | null;
  }
  interface StateBucket {
    at: number;
    state: number | string | null;
    is_mixed: boolean;
  }
  interface CurrentValue extends Reading, LatestValue {
    first_at?: number;
    state: "" | "ok" | "low" | "high";
    alarm?: { rule: string | null; severity: string | null; is_other: boolean };
    timeline?: StateBucket[];
    history?: StateHistory;
    alarm_states?: string[];
  }
  /** `urgent` counts all that are in alarm or out of limits, shown or not. */
  interface Cut {
    more: number;
    urgent: number;
  }
  interface FleetReading extends Cut {
    name: string;
    values: CurrentValue[];
    span: { min: number; max: number; unit: string } | null;
  }
  interface FleetSummary {
    readings: FleetReading[];
    more: number;
    out_of_limits: number;
  }
  interface PanelAlarm {
    severity: string | null;
    rule: string | null;
    text: string | null;
    confirmed_by: string | null;
    muted_until: number | null;
    since: number | null;
  }
  interface Computed extends Grid {
    is_job_result?: boolean;
    delays?: Delay[];
    at: number;
    refresh_s: number;
  }
  interface ChartResult extends Computed, Cut {
    lines: (Reading & Buckets)[];
    counters?: (Reading & Counter & { last: LatestValue | null })[];
    states?: (Reading & StateHistory & { last: LatestValue | null })[];
    note: string;
  }
  interface ValuesResult extends Computed, Cut {
    values: CurrentValue[];
    note: string;
  }
  interface SqlResult extends Computed, QueryResult {
    parameters: string[];
    note: string;
  }
  interface AlarmsResult extends Computed {
    alarms: PanelAlarm[];
    note: string;
    more: number;
  }
  interface ControlTarget {
    control: string;
    device: string;
    label?: string;
  }
  interface Control extends ControlTarget {
    /** A switch has none. */
    range: [number, number] | null;
    revision: number;
    may_use: boolean;
    /** A person's value, or "auto". */
    chosen: string | number | null;
    /** What is known of the device, such as "On", "21.5" or "Offline", and since when. */
    headline: string;
    headline_note: string;
    /** What is wanted, and what keeps the device from it. */
    explanation: string;
    /** Both in one text. */
    text: string;
    /** A sentence if a function of the device fails, and otherwise empty. */
    function_error: string;
    /** Whether its next message is overdue. It still gets its commands. */
    is_silent: boolean;
    is_offline: boolean;
    needs_attention: boolean;
  }
  interface Controls {
    controls: Control[];
    is_operated: boolean;
    served_at: number;
  }
  interface ControlVerdict {
    verdict: "accepted" | "pending";
  }
  interface ControlsResult extends Computed {
    targets: ControlTarget[];
    note: string;
    more: number;
  }
  interface MapMarker {
    device: string;
    label: string;
    latitude: number;
    longitude: number;
    /** A position from the registry has none. */
    at: number | null;
    open_alarms: Pick<PanelAlarm, "severity" | "rule" | "text">[];
  }
  interface MapTrack {
    device: string;
    label: string;
    parts: [latitude: number, longitude: number, at: number][][];
  }
  interface MapResult extends Computed {
    markers: MapMarker[];
    tracks: MapTrack[];
    note: string;
    more: number;
  }
  interface TableRow {
    device: string;
    cells: string[];
    /** How each cell's stored value compares with the device's limits. */
    states: ("low" | "high" | "ok" | "")[];
  }
  interface TableColumn {
    name: string;
    number: boolean;
    kind: "number" | "text" | "timestamp" | "date" | "duration";
  }
  interface TableResult extends Computed {
    /** The first is `ts`. */
    columns: TableColumn[];
    rows: TableRow[];
    devices: Record<string, { label: string; units: string[]; limits: [number | null, number | null][] }>;
    /** The number of rows in the time range that are beyond their limits, shown or not. */
    beyond: number;
    note: string;
    more: number;
  }
  type PanelResult =
    | MapResult
    | TableResult
    | ChartResult
    | ValuesResult
    | SqlResult
    | AlarmsResult
    | ControlsResult
    | { error: string; refresh_s: number };
  interface DashboardData extends StoredDashboard, Computed {
    device: string;
    site: string;
    devices: string;
    label: string;
    note: string;
    sites: string[];
    labels: string[];
    panels: (PanelResult | { pending: true } | null)[];
    /** For each file, the indexes of its panels. Those of one table of a job share a file. A preview has none. */
    downloads?: number[][];
    /** Whether a panel shows readings. A limited viewer's panels do not tell them from the columns of jobs. */
    shows_readings?: boolean;
    /** By the index of each Table, the name that its order has in the URL. A preview has none. */
    table_names?: Record<string, string>;
    table_aliases?: Record<string, string[]>;
  }

  // Deployments

  interface Counters {
    calls: number;
    errors: number;
    rows: number;
    duration_s: number;
  }
  interface Stage {
    devices: number;
    passed: number;
    failed: number;
    started_at: number;
    ended_at: number | null;
  }
  interface Rollout {
    revision: number;
    state: string;
    reason: string;
    failure: string;
    stages: Stage[];
    stage_count: number;
    rolled_back_to: number | null;
  }
  interface Deployment {
    name: string;
    revision: number | null;
    targets: { to: string; release: string | null }[];
    rollout: Rollout;
    other_rollouts: Rollout[];
    undoable_revision: number | null;
    states: Record<string, number>;
    before: Counters;
    after: Counters;
  }
  interface Deployments {
    controller: "running" | "stopped" | "none";
    deployments: Deployment[];
  }
  interface DeviceDeployment {
    device: string;
    deployment: string;
    desired: number | null;
    reported: number | null;
    state: string;
    detail: string;
    last_seen_at: number | null;
  }
  interface Revision {
    revision: number;
    at: number;
    user: string;
    change: string;
    state: string;
    reason: string;
    failure: string;
  }
  interface DeploymentDetails {
    devices: DeviceDeployment[];
    device_count: number;
    history: Revision[];
    revision_count: number;
  }
  interface DeviceDeployments {
    accepts: boolean;
    deployments: DeviceDeployment[];
  }

  // Jobs and calls

  interface JobFailure {
    job: string;
    title: string;
    error: string;
    advice: string;
    at: number | null;
    dead_letters: number;
  }
  interface Job {
    name: string;
    job: string;
    state: string;
    detail: string;
    rows_per_s: number | null;
    lag_records: number | null;
    keys: number;
    queries: number;
  }
  interface JobTable {
    table: string;
    job: string;
    kind: "view" | "batch" | "keyed" | "stored" | "final";
    refresh: string;
    queries_see: string;
    problem: string;
    is_paused: boolean;
    warnings: string[];
    notes: string[];
    waiting_for: string[];
    is_behind: boolean;
    lag_s: number | null;
    backfill: Backfill | null;
  }
  interface Backfill {
    done: number;
    total: number;
    left_s: number | null;
  }
  interface DeadLetterGroup {
    key: string;
    reason: string;
    newest: string;
    last: number | null;
    count: number;
    device_count: number;
    device: string | null;
  }
  interface DeadLetterSource {
    job: string | null;
    step: string | null;
    mapping: string | null;
    count: number;
    groups: DeadLetterGroup[];
  }
  interface KafkaSource {
    mapping: string;
    topic: string;
    state: string;
    lag_records: number | null;
  }
  interface Jobs {
    jobs: Job[];
    sources: KafkaSource[];
    failures: JobFailure[];
    tables: JobTable[];
    letters: { sources: DeadLetterSource[]; count: number };
  }
  interface Call {
    id: string;
    at: number;
    request: string;
    caller: string;
    alarm?: { number: number; rule: string; event: "start" | "repeat" | "end" } | null;
    route: [device: string, outcome: string][];
    outcome: "done" | "refused" | "too-late" | "unknown";
    status: number;
    ms: number;
  }
  interface ServedFunction {
    function: string;
    devices: number;
    resting: string[];
  }
  interface Gateway {
    url?: string;
    outcomes?: Record<string, number>;
    last_calls?: Call[];
    served?: ServedFunction[];
  }

  // Imports

  interface FileColumn {
    name: string;
    meaning: string;
    unit: string;
    first: string;
    lands: number | string | null;
  }
  interface FormatAnswer {
    field: string;
    value: string;
    meaning: string;
    several: boolean;
    selects_table: boolean;
    rows: string[][];
  }
  interface FilePreview {
    columns: FileColumn[];
    more_columns: number;
    rows: number;
    first_at: number;
    last_at: number;
    device: string | null;
    zone: string;
    zone_is_open: boolean;
    earlier: { id: number; state: "complete" | "grown" | "unfinished"; rows: number; overlaps_live: boolean } | null;
    notes: string[];
    unreadable: { count: number; rows: number; lines: { line: number; reason: string }[] };
  }
  interface Question<Answer> {
    subject: string;
    answers: Answer[];
  }
  type FileOptions = Record<string, string | string[]>;
  interface ImportResult {
    id: number;
    devices: string[];
    earlier_rows: number;
    rows: number;
    unreadable_rows: number;
    readings: number;
    skipped_equal: number;
    skipped_different: number;
    replaced: number;
    other_live_readings: number;
    warnings: string[];
  }
  interface PastImport {
    id: number;
    at: string | null;
    state: string;
    device: string | null;
    rows: number;
    file: string;
    tag: string | null;
  }
  interface PastImports {
    imports: PastImport[];
    count: number;
  }
  interface Upload {
    name: string;
    bytes: number;
    came: number;
    state: "coming" | "reading" | "read" | "failed" | "importing" | "imported";
    found: FilePreview | { question?: Question<FormatAnswer> };
    share: number | null;
    said: string;
    overlap: Question<{ value: string; meaning: string }> | null;
    result: ImportResult | null;
    command: string;
    device: string;
    options: FileOptions;
  }
}
