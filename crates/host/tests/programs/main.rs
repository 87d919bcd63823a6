//! Runs a real program at replicas and at sequencers of a chain with a layer 2.

mod answers;
mod clock_file;
mod containers;
mod deaths;
mod harness;
mod image;
mod network;
mod one_machine;
mod reachable;
mod recorded;
mod replica;
mod runtimes;
mod saves;
mod sequencer;
mod settling;
mod site;
mod stops;
mod timers;
mod tokens;
mod traced;

use quorate_host::{
    ReplayProgram,
    agreed::{read_program_secret, save_program_secret},
    program::{InstanceAddress, Program, ProgramPlan, Saving},
};
use quorate_rollup::{
    port::{InstanceEvent, InstanceJob},
    units::Position,
};
use quorate_sandbox::{GUARD_COMMAND, run_program};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::Profile;
use replica::Replica;
use sequencer::Sequencer;
use site::{Site, command};
use std::{
    fs,
    net::TcpStream,
    process::ExitCode,
    thread::{scope, sleep},
    time::{Duration, Instant},
};
use tokio::{runtime::Builder, time::timeout};

/// Long enough for a machine that is also compiling.
const TIMEOUT: Duration = Duration::from_secs(60);

macro_rules! tests {
    ($($test:path)*) => {
        [$((stringify!($test), $test as fn())),*]
    };
}

const TESTS: &[(&str, fn())] = &tests! {
    traced::traced_instances_get_equal_clocks_randomness_ports_and_files_and_all_signals
    traced::further_ports_devices_inodes_and_deadlines_agree_from_edition_1_on
    traced::outside_calls_are_noticed_in_every_edition_and_refused_offline
    reachable::no_other_machine_reaches_a_traced_program_and_its_addresses_stay
    reachable::the_operator_is_warned_of_each_port_that_the_tracer_does_not_close
    network::only_the_replica_enters_a_programs_network_and_each_refused_call_is_named
    network::a_program_reads_the_same_about_its_network_on_every_machine
    network::the_end_of_the_holder_ends_the_program_and_a_stop_ends_the_holder
    network::images_share_a_port_find_each_other_by_name_and_see_no_local_client
    network::a_start_waits_for_all_ports_and_for_no_server_on_the_loopback
    network::a_start_goes_on_without_a_port_that_stays_closed_at_the_same_agreed_time_long
    one_machine::an_image_and_a_program_from_files_see_it_on_a_smaller_machine_too
    runtimes::javas_generators_and_sets_agree_and_repeat_nothing
    runtimes::gos_generators_maps_and_times_agree_or_the_operator_is_told_long
    runtimes::pythons_sqlite_gets_its_time_from_the_tracer_from_edition_3_on
    clock_file::the_clock_file_gives_the_tracers_times_without_its_stops_long
    clock_file::scribbling_over_the_clock_file_changes_only_the_programs_own_time
    answers::the_library_gives_the_tracers_attributes_after_random_file_operations
    answers::the_library_gives_the_tracers_ports_and_errors_without_its_stops
    answers::the_library_gives_the_tracers_numbers_after_files_were_forgotten_long
    answers::the_library_hides_no_wrapper_that_is_loaded_after_it
    answers::the_library_is_absent_before_edition_3_and_with_fixed_addresses
    traced::a_start_ends_after_the_work_that_its_own_connection_has_caused
    traced::syncs_have_no_effect_from_edition_1_on
    traced::every_instance_may_open_equally_many_files_from_edition_3_on
    traced::holes_are_hidden_and_attributes_refused_from_edition_3_on
    traced::every_instance_is_the_same_user_from_edition_2_on
    tokens::any_node_server_sees_the_requests_time_whatever_its_idle_timers_do
    tokens::no_token_repeats_across_requests_threads_processes_and_checkpoints_long
    the_files_of_a_killed_program_are_kept_only_if_the_operator_names_its_version
    deaths::a_process_that_the_machine_kills_ends_the_program_before_it_notices
    saves::a_failed_save_is_no_checkpoint_unless_an_older_program_always_fails
    saves::zombies_and_workers_that_their_parent_reaps_do_not_fail_a_save
    saves::a_sequencer_keeps_no_files_of_a_failed_save_at_a_deployment
    stops::a_server_gets_one_signal_whether_or_not_its_wrapper_forwards_it
    stops::a_wrapper_that_exits_before_its_server_is_judged_by_that
    stops::a_wrapper_that_ignores_the_stop_only_delays_it
    stops::a_save_that_its_own_supervisor_kills_is_no_checkpoint_from_edition_4_on
    stops::the_first_thread_gets_a_signal_that_a_continue_follows
    stops::the_crash_of_a_server_ends_the_program_unless_its_version_is_named_or_older
    stops::a_server_may_fail_within_the_request_that_has_started_it_from_edition_5_on
    stops::in_an_image_only_a_process_that_can_hold_data_fails_a_stop_long
    stops::an_exit_code_fails_the_stop_of_an_image_only_if_that_may_have_been_saving
    stops::in_an_image_a_helper_does_not_notice_that_its_parent_has_stopped
    stops::a_stop_signal_that_can_do_nothing_is_replaced
    containers::an_image_of_edition_5_has_its_users_and_owners_and_only_one_capability
    containers::process_1_may_end_a_stop_in_another_root
    containers::a_container_follows_linux_with_and_without_its_library
    containers::the_kernel_closes_an_images_files_to_a_user_that_cannot_become_root
    containers::an_image_decides_on_its_surroundings_from_edition_4_on
    containers::root_cannot_write_to_the_machine_and_a_checkpoint_keeps_its_closed_file
    containers::the_entrypoint_is_process_1_and_inherits_nothing_of_the_machine
    containers::the_end_of_process_1_lets_the_others_save_and_still_counts
    containers::a_fault_ends_process_1_and_only_the_machines_kill_is_blamed_on_it
    containers::a_link_leads_data_into_a_volume_and_a_file_guards_a_single_run
    recorded::an_image_of_edition_4_repeats_its_recorded_run_across_a_checkpoint
    recorded::an_image_of_edition_5_repeats_its_recorded_run_across_a_checkpoint
    recorded::an_image_of_edition_5_sees_its_recorded_files
    runtimes::openssl_makes_equal_keys_that_never_repeat_from_edition_4_on
    runtimes::openssl_agrees_in_an_image_that_overwrites_its_preloads_from_edition_5_on
    clock_file::an_event_loop_moves_no_clock_from_edition_4_on_and_a_spin_still_ends
    traced::a_long_listing_is_sorted_as_a_whole_from_edition_4_on
    traced::python_sources_get_agreed_times_from_edition_4_on
    stops::an_images_own_signal_reaches_an_init_that_waits_and_spares_whoever_gets_it
    settling::work_after_a_response_gets_the_time_of_its_own_request
    settling::a_start_waits_for_its_work_from_edition_5_on_long
    settling::a_process_that_spins_is_named_and_stops_no_request
    timers::each_kind_of_timeout_ends_at_its_own_deadline_with_or_without_the_clock_file
    timers::jobs_caches_and_schedulers_agree_with_a_replay_in_python
    timers::jobs_caches_and_schedulers_agree_with_a_replay_in_node
    timers::jobs_caches_and_schedulers_agree_with_a_replay_in_go_long
    timers::jobs_caches_and_schedulers_agree_with_a_replay_in_java_long
    timers::unordered_rows_agree_with_a_replay_in_postgresql_with_autovacuum_long
    timers::a_job_sees_its_own_deadline_and_a_stop_runs_the_timers_that_save
    timers::a_repeating_timer_makes_up_the_last_minute_of_each_pause_from_edition_5_on
    timers::a_tick_gets_no_answer_if_a_timer_has_ended_the_program
    timers::a_long_poll_is_named_and_moves_the_clock_no_faster_than_real_time
    timers::a_long_poll_that_is_busy_at_its_timeout_is_named_but_no_slow_request
    timers::timers_still_fire_beside_a_thread_that_spins
    timers::a_timer_that_ends_the_program_is_named_and_keep_killed_keeps_its_files
    a_daemon_gets_its_signal_after_the_program_has_exited
    replicas_and_sequencers_start_a_program_equally_at_a_checkpoint
    the_layer_goes_on_until_a_missing_version_arrives
    a_version_that_does_not_start_can_be_rolled_back
    the_layer_goes_on_while_a_start_hangs
    the_layer_goes_on_until_the_secret_arrives
    a_sequencer_copies_a_missing_version_from_a_replica
    a_sequencer_keeps_no_files_of_a_program_that_exited
    a_sequencer_keeps_its_served_files_until_a_replay_has_matched
    a_stop_waits_for_the_program_even_if_an_earlier_stop_was_cancelled
};

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if let [command, role] = &arguments[..]
        && command == GUARD_COMMAND
    {
        let Err(reason) = run_program(role);
        panic!("{reason}");
    }
    harness::run(&arguments, TESTS)
}

/// Returns a blocking connection. The caller may be inside a runtime.
fn connect(address: &InstanceAddress) -> TcpStream {
    let open = || block_on(async { address.connect().await?.into_std() });
    let stream = scope(|threads| threads.spawn(open).join()).unwrap().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream
}

fn replicas_and_sequencers_start_a_program_equally_at_a_checkpoint() {
    let mut replica = Replica::start(Site::with_common_secret(), Some(2));
    let answers = [(); 3].map(|()| replica.force());
    let time = replica.switch_time;
    assert!(answers[1].starts_with("one #2 from genesis "), "{answers:?}");
    assert!(answers[2].starts_with(&format!("one #3 from position 2 at {time} ")), "{answers:?}");
    let packed = replica.packed();
    let second = replica.replay_at(replica.site.sibling_replica());
    second.wait_for(None);
    assert_eq!(second.packed(), packed);
    let restarted = second.restart();
    restarted.wait_for(None);
    assert_eq!(restarted.packed(), packed, "it does not switch again");

    let executing = Sequencer::start(replica.site.sibling_sequencer(), None);
    assert_eq!(executing.restart(), (0, None));
    assert_eq!([executing.call("/"), executing.call("/")], answers[..2]);
    executing.switch(2, time, None);
    assert_eq!(executing.restart(), (2, None));
    assert_eq!(executing.call("/"), answers[2]);

    let adopting = Sequencer::start(replica.site.sibling_sequencer(), None);
    assert_eq!(adopting.adopt(&packed), (packed.0.next, Position(2)));
    assert_eq!(adopting.restart(), (2, None));
    assert_eq!(adopting.call("/"), answers[2]);
}

fn the_layer_goes_on_until_a_missing_version_arrives() {
    let mut replica = Replica::start(Site::with_common_secret(), None);
    replica.force();
    let elsewhere = replica.site.sibling_replica();
    replica.deploy(elsewhere.add(&command("two")));
    replica.wait_for(Some("deploy-missing"));
    assert!(replica.tick().is_some());
    replica.site.add(&command("two"));
    replica.wait_for(None);
    let answer = replica.force();
    assert!(answer.starts_with("two #2 from position 2 "), "{answer}");
    let second = replica.replay_at(elsewhere);
    second.wait_for(None);
    assert_eq!(second.packed(), replica.packed());
}

fn a_version_that_does_not_start_can_be_rolled_back() {
    let mut replica = Replica::start(Site::with_common_secret(), None);
    replica.force();
    replica.deploy(replica.site.add("exit 1"));
    replica.wait_for(Some("program-ended"));
    let failed = replica.force();
    assert!(failed.contains("the forced request was given up"), "{failed}");
    replica.deploy(replica.site.add(&command("one")));
    replica.wait_for(None);
    let answer = replica.force();
    assert!(answer.starts_with("one #2 from position 3 "), "{answer}");
}

fn the_layer_goes_on_while_a_start_hangs() {
    let mut replica = Replica::start(Site::with_common_secret(), None);
    replica.force();
    let hangs = "touch started; sleep 600";
    replica.deploy(Site::new().add(hangs));
    replica.site.add(hangs);
    let deadline = Instant::now() + TIMEOUT;
    while !replica.site.path("data/program/work/started").exists() {
        assert!(Instant::now() < deadline, "the version was not started");
        sleep(Duration::from_millis(5));
    }
    replica.deploy(replica.site.add(&command("one")));
    assert!(Instant::now() < deadline, "the rollback waited for the start to time out");
    let answer = replica.force();
    assert!(answer.starts_with("one #2 from position 3 "), "{answer}");
}

fn the_layer_goes_on_until_the_secret_arrives() {
    let site = Site::new();
    let other = Site::with_common_secret();
    let mut replica = Replica::start(site, None);
    replica.wait_for(Some("agreed-secret"));
    assert!(replica.tick().is_some());
    let sequencer = Sequencer::start(Site::new(), None);
    assert_eq!(sequencer.restart(), (0, Some("agreed-secret")));
    fs::copy(other.keys().join("common.key"), replica.site.keys().join("common.key")).unwrap();
    let secret = read_program_secret(&other.keys()).unwrap();
    save_program_secret(&sequencer.site.keys(), &secret).unwrap();
    replica.wait_for(None);
    assert_eq!(sequencer.restart(), (0, None));
    assert_eq!(replica.force(), sequencer.call("/"));
}

fn a_sequencer_copies_a_missing_version_from_a_replica() {
    let replica = Site::with_common_secret();
    let sequencer = Sequencer::start(replica.sibling_sequencer(), Some(&replica));
    assert_eq!(sequencer.restart(), (0, None));
    sequencer.call("/");
    sequencer.switch(2, UnixMillis(5_000), Some(Site::new().add("never deployed here")));
    assert_eq!(sequencer.restart(), (2, Some("deploy-missing")));
    sequencer.switch(3, UnixMillis(6_000), Some(replica.add(&command("two"))));
    assert_eq!(sequencer.restart(), (3, None));
    let answer = sequencer.call("/");
    assert!(answer.starts_with("two #2 from position 3 at 6000 "), "{answer}");
    sequencer.switch(3, UnixMillis(7_000), None);
    assert_eq!(sequencer.restart(), (3, None));
    assert_eq!(sequencer.call("/"), answer, "a switch at the kept position changes nothing");
}

fn a_sequencer_keeps_no_files_of_a_program_that_exited() {
    let sequencer = Sequencer::start(Site::with_common_secret().sibling_sequencer(), None);
    assert_eq!(sequencer.restart(), (0, None));
    let first = sequencer.call("/last");
    assert!(matches!(sequencer.event(), InstanceEvent::Exited));
    sequencer.switch(1, UnixMillis(5_000), None);
    assert_eq!(sequencer.restart(), (0, None));
    assert_eq!(sequencer.call("/"), first);
    sequencer.host.submit(InstanceJob::Restart);
    sequencer.stop();
    assert!(!sequencer.site.is_program_running());
}

fn a_stop_waits_for_the_program_even_if_an_earlier_stop_was_cancelled() {
    let site = Site::with_common_secret();
    // A program that exits slowly outlasts the first stop.
    let command = format!("trap 'sleep 0.2' TERM; {}", command("one"));
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    block_on(async {
        program.restart().await.unwrap();
        let _ = timeout(Duration::ZERO, program.stop()).await;
        program.stop().await;
    });
    assert!(!site.is_program_running());
}

fn the_files_of_a_killed_program_are_kept_only_if_the_operator_names_its_version() {
    let line = format!("echo >>starts; (trap '' TERM; sleep 600) & {}", command("one"));
    for (keeps, expected, starts) in [(false, Err("program-not-saved"), 1), (true, Ok(()), 2)] {
        let site = Site::with_common_secret();
        let command = Profile::NEWEST.join(&line);
        let keep_killed = keeps.then(|| site.add(&command).to_string());
        let saving =
            Saving { timeout: Duration::from_millis(100), keep_killed, ..Saving::default() };
        let mut program = ReplayProgram::new(ProgramPlan {
            version: site.version(command),
            saving,
            ..site.plan()
        })
        .unwrap();
        block_on(async {
            program.restart().await.unwrap();
            program.process().unwrap().begin_request(UnixMillis(5), Digest::ZERO).await;
            let kept = program.checkpoint(Index(9), UnixMillis(5), None).await;
            assert_eq!(kept.map_err(|it| it.code), expected);
            program.restart().await.unwrap();
            program.process().unwrap().stop().await;
        });
        assert_eq!(fs::read(site.path("data/program/work/starts")).unwrap().len(), starts);
    }
}

fn a_daemon_gets_its_signal_after_the_program_has_exited() {
    let daemon = "trap 'echo daemon >>exits; exit' TERM; : >up; while :; do sleep 0.1; done";
    let start = "setsid -f sh daemon.sh; until [ -e up ]; do sleep 0.1; done";
    let saving = "trap 'sleep 0.3; echo program >>exits; exit 0' TERM";
    let line = format!("{start}; {saving}; {} & wait", command("one"));
    for edition in [3, 4] {
        let site = Site::with_common_secret();
        fs::write(site.path("shop/daemon.sh"), daemon).unwrap();
        let command = Profile { edition, ..Profile::NEWEST }.join(&line);
        assert_eq!(
            stops::checkpoint(ProgramPlan { version: site.version(command), ..site.plan() }),
            Ok(())
        );
        let exits = fs::read_to_string(site.path("data/versions/kept-9/work/exits")).unwrap();
        assert_eq!(exits, "program\ndaemon\n");
    }
}

#[track_caller]
fn wait_until(mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "the time is over");
        sleep(Duration::from_millis(5));
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn a_sequencer_keeps_its_served_files_until_a_replay_has_matched() {
    let sequencer = Sequencer::start(Site::with_common_secret(), None);
    let home = sequencer.site.plan().home;
    sequencer.restart();
    sequencer.host.confirm_files(None);
    fs::write(home.join("work/sale"), "").unwrap();
    for _ in 0..2 {
        sequencer.restart();
        assert!(home.join("previous/work/sale").exists() && !home.join("work/sale").exists());
    }
    sequencer.host.confirm_files(None);
    sequencer.call("/");
    assert!(!home.join("previous").exists());
}
