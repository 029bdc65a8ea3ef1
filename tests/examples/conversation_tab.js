// Plays the person in a tab of examples/conversation, and records what the page shows. It uses only the page's elements.
(key, isTalking) => {
  const tab = (window.tab = {
    isTalking,
    turns: [], // the messages that this tab has sent
    drafts: [], // [question, text] of each draft, without those that a later draft has continued
    decisions: {}, // the decisions that the page has confirmed, by the question's text
    reopened: [], // questions that stayed open after their decision was confirmed
  });
  const draft = document.getElementById('draft');

  new MutationObserver(() => {
    const [question, text] = ['.user', '.assistant'].map((role) => draft.querySelector(role)?.textContent);
    const latest = tab.drafts.at(-1);
    if (text && latest?.[0] === question && text.startsWith(latest[1])) latest[1] = text;
    else if (text) tab.drafts.push([question, text]);

    const approval = draft.querySelector('.approval');
    if (!approval) return;
    const [subject, status] = [...approval.childNodes].map((node) => node.textContent);
    if (status.endsWith('.')) tab.decisions[subject] = status === ' Approved.';
    else if (isTalking) setTimeout(() => decide(approval, subject), Math.random() * 400);
  }).observe(draft, { childList: true });

  // A restarted attempt shows a decided question for a moment, so only a question that stays open counts as reopened.
  function decide(approval, subject) {
    if (!approval.isConnected) return;
    const isDecided = subject in tab.decisions;
    if (!isDecided) approval.querySelectorAll('button')[Math.random() < 0.8 ? 0 : 1].click();
    setTimeout(() => {
      if (isDecided && approval.isConnected) tab.reopened.push(subject);
      else decide(approval, subject);
    }, 30_000);
  }

  tab.isIdle = () => document.querySelectorAll('#log .assistant').length >= tab.turns.length;
  setInterval(() => document.querySelector('#older:not([hidden])')?.click(), 1000); // A reset loads only the latest lines.
  setInterval(() => {
    if (!tab.isTalking || !tab.isIdle()) return;
    tab.turns.push(`${key}-${tab.turns.length + 1}`);
    document.getElementById('message').value = tab.turns.at(-1);
    document.getElementById('form').requestSubmit();
  }, 50);
};
