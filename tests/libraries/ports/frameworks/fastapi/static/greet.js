const greeting = document.querySelector('[data-user]');
greeting.textContent = `Hello, ${greeting.dataset.user}.`;
