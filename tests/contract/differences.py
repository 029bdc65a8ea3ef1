"""The ways in which the libraries differ. Each row has its reason, and the scenarios that it concerns read it."""

# Iterating a failed call throws its error. In the other languages, only the result reports it. Released programs rely on
# both.
STREAM_THROWS = ("typescript",)

# The type of an ordinary error, as it stands before the message. Go's errors have no type that people know.
ERROR_TYPE = {"python": "ValueError: ", "typescript": "RangeError: ", "go": ""}

# A key whose method never returns is saved before its instance is given up. A thread or a goroutine could change the
# state during save, so the other libraries drop it unsaved, and only if the key is released.
SAVES_STALLED_KEY = ("typescript",)

# The worker can't hold whole numbers above 2^53 in a value of any type, so it refuses them. Go's typed fields can.
REFUSES_LARGE_NUMBERS = ("typescript", "go")

# A caller gives up by itself if no node answers. In Go, its context decides.
GIVES_UP = ("python", "typescript")

# Scenarios that a library fails.
FAULTS = (
    r"test_background_work_of_a_finished_call_is_an_ordinary_caller[go]",
    r"test_background_work_of_a_finished_call_is_an_ordinary_caller[python]",
    r"test_background_work_of_a_finished_call_is_an_ordinary_caller[typescript]",
    r"test_binary_data_arrives_equal[go-python-binary]",
    r"test_binary_data_arrives_equal[go-python-text]",
    r"test_binary_data_arrives_equal[go-typescript-binary]",
    r"test_binary_data_arrives_equal[go-typescript-empty]",
    r"test_binary_data_arrives_equal[go-typescript-text]",
    r"test_binary_data_arrives_equal[python-go-binary]",
    r"test_binary_data_arrives_equal[python-go-text]",
    r"test_binary_data_arrives_equal[python-typescript-binary]",
    r"test_binary_data_arrives_equal[python-typescript-empty]",
    r"test_binary_data_arrives_equal[python-typescript-text]",
    r"test_binary_data_arrives_equal[typescript-go-binary]",
    r"test_binary_data_arrives_equal[typescript-go-empty]",
    r"test_binary_data_arrives_equal[typescript-go-text]",
    r"test_binary_data_arrives_equal[typescript-python-binary]",
    r"test_binary_data_arrives_equal[typescript-python-empty]",
    r"test_binary_data_arrives_equal[typescript-python-text]",
    r"test_chunk_can_end_inside_a_character[go]",
    r"test_chunk_can_end_inside_a_character[typescript]",
    r"test_circle_of_two_separate_calls_is_refused[go-python]",
    r"test_circle_of_two_separate_calls_is_refused[go-typescript]",
    r"test_circle_of_two_separate_calls_is_refused[python-go]",
    r"test_circle_of_two_separate_calls_is_refused[python-typescript]",
    r"test_circle_of_two_separate_calls_is_refused[typescript-go]",
    r"test_circle_of_two_separate_calls_is_refused[typescript-python]",
    r"test_circle_of_waiting_calls_is_refused[go-python-call]",
    r"test_circle_of_waiting_calls_is_refused[go-python-start-wait]",
    r"test_circle_of_waiting_calls_is_refused[go-typescript-call]",
    r"test_circle_of_waiting_calls_is_refused[go-typescript-start-wait]",
    r"test_circle_of_waiting_calls_is_refused[python-go-call]",
    r"test_circle_of_waiting_calls_is_refused[python-go-start-wait]",
    r"test_circle_of_waiting_calls_is_refused[python-typescript-call]",
    r"test_circle_of_waiting_calls_is_refused[python-typescript-start-wait]",
    r"test_circle_of_waiting_calls_is_refused[typescript-go-call]",
    r"test_circle_of_waiting_calls_is_refused[typescript-go-start-wait]",
    r"test_circle_of_waiting_calls_is_refused[typescript-python-call]",
    r"test_circle_of_waiting_calls_is_refused[typescript-python-start-wait]",
    r"test_concurrent_calls_keep_the_order_of_the_program[go-python]",
    r"test_concurrent_calls_keep_the_order_of_the_program[typescript-python]",
    r"test_error_has_its_type_and_whole_message[go-python]",
    r"test_error_has_its_type_and_whole_message[go-typescript]",
    r"test_error_has_its_type_and_whole_message[python-go]",
    r"test_error_has_its_type_and_whole_message[python-typescript]",
    r"test_error_has_its_type_and_whole_message[typescript-go]",
    r"test_error_has_its_type_and_whole_message[typescript-python]",
    r"test_exit_in_a_method_fails_only_its_call[python]",
    r"test_exit_in_a_method_fails_only_its_call[typescript]",
    r"test_json_arrives_equal[python-go-a\x00b\u2028\U0001f600]",
    r"test_json_arrives_equal[python-typescript-a\x00b\u2028\U0001f600]",
    r"test_large_whole_number_keeps_its_digits_or_is_refused[go]",
    r"test_large_whole_number_keeps_its_digits_or_is_refused[typescript]",
    r"test_load_that_outlasts_its_call_is_kept[python]",
    r"test_next_call_waits_for_a_method_that_has_timed_out[go]",
    r"test_next_call_waits_for_a_method_that_has_timed_out[python]",
    r"test_next_call_waits_for_a_method_that_has_timed_out[typescript]",
    r"test_release_frees_a_key_whose_method_never_returns[go]",
    r"test_release_frees_a_key_whose_method_never_returns[python]",
    r"test_release_frees_a_key_whose_method_never_returns[typescript]",
    r"test_request_id_in_the_metadata_starts_one_run[go-python]",
    r"test_request_id_in_the_metadata_starts_one_run[go-typescript]",
    r"test_request_id_in_the_metadata_starts_one_run[python-go]",
    r"test_request_id_in_the_metadata_starts_one_run[python-typescript]",
    r"test_request_id_in_the_metadata_starts_one_run[typescript-go]",
    r"test_request_id_in_the_metadata_starts_one_run[typescript-python]",
    r"test_result_that_is_too_large_fails_at_once_and_is_not_saved[go]",
    r"test_result_that_is_too_large_fails_at_once_and_is_not_saved[python]",
    r"test_result_that_is_too_large_fails_at_once_and_is_not_saved[typescript]",
    r"test_sender_refuses_nan[go-python]",
    r"test_sender_refuses_nan[go-typescript]",
    r"test_sender_refuses_nan[python-go]",
    r"test_sender_refuses_nan[python-typescript]",
    r"test_sender_refuses_nan[typescript-go]",
    r"test_sender_refuses_nan[typescript-python]",
    r"test_sigterm_finishes_the_running_call_and_hands_over[python]",
    r"test_sigterm_finishes_the_running_call_and_hands_over[typescript]",
    r"test_stream_beyond_its_limit_fails_the_call[typescript]",
)
