import streamlit as st


def log_in() -> None:
    with st.form("login"):
        user = st.text_input("Username")
        st.text_input("Password", type="password")
        if st.form_submit_button("Log in"):
            st.session_state.user = user
            st.rerun()


def edit() -> None:
    with st.form("edit"):
        text, file = st.text_input("Text"), st.file_uploader("File")
        if st.form_submit_button("Save"):
            st.session_state.note = text, file
            st.switch_page(saved)


def show() -> None:
    text, file = st.session_state.note
    st.write(f"{text}: {file.size} bytes")
    st.image(file)


st.title("Edition one")
saved = st.Page(show)
if "user" in st.session_state:
    st.write(f"Hello, {st.session_state.user}.")
    st.button("Log out", on_click=st.session_state.clear)
    st.navigation([st.Page(edit), saved]).run()
else:
    st.navigation([st.Page(log_in)]).run()
